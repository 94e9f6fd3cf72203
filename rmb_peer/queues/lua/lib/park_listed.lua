-- Parks the new versions that wait in a command's list, because its only slot is busy with their predecessor.
-- A further slot calls this after it has registered, and before its first take. See `PARKED` in `keys.py`.
local function park_listed(command)
  if redis.call("EXISTS", keys.PARKED) == 0 then return end
  local list = keys.COMMAND_PREFIX .. command
  for index = redis.call("LLEN", list) - 1, 0, -1 do
    local entry = redis.call("LINDEX", list, index)
    local uid, twin = entry:match('^{"ver":1,"ref":"([^"]*)","src":"(%d+)"')
    local wait = uid and redis.call("HGET", keys.PARKED, twin .. " " .. uid)
    if wait then
      local member = string.format("%017d:%d:", 0, #command) .. command .. entry
      redis.call("ZADD", keys.LATER, wait:match("%d+$") + keys.PARKED_SPARE_S, member)
      redis.call("LREM", list, -1, entry)
    end
  end
end
