-- Returns the size of the copies of all delivered one-way messages. `key` is `TOTALS` of `durable/keys.py`.
local function copy_bytes(key)
  local fields, copies, spare = redis.call("HGETALL", key), 0, 0
  for i = 1, #fields, 2 do
    if fields[i]:find("^spare:") then copies = copies + fields[i + 1] end
    if fields[i] == "spare" then spare = tonumber(fields[i + 1]) end
  end
  return math.min(copies, spare) -- in stored data, only the total may be current
end
