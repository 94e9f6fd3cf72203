-- Returns the time in milliseconds, then the time to live and the content of each key.
local time = redis.call("TIME")
local found = {time[1] * 1000 + math.floor(time[2] / 1000)}
for _, key in ipairs(KEYS) do
  found[#found + 1] = redis.call("PTTL", key)
  found[#found + 1] = redis.call("DUMP", key)
end
return found
