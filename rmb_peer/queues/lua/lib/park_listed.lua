-- Parks the new versions that wait in a command's list, because its only slot is busy with their predecessor.
-- A further slot calls this after it has registered, and before its first take. See `PARKED` in `keys.py`.
--@include lib/entry.lua
--@include lib/later.lua
local function park_listed(command)
  if redis.call("EXISTS", keys.PARKED) == 0 then return end
  local list = keys.COMMAND_PREFIX .. command
  for index = redis.call("LLEN", list) - 1, 0, -1 do
    local entry = redis.call("LINDEX", list, index)
    local head = read_head(entry)
    local wait = head and redis.call("HGET", keys.PARKED, head.name)
    if wait then
      redis.call("ZADD", keys.LATER, wait:match("%d+$") + keys.PARKED_SPARE_S, scheduled_member(command, entry, 0))
      redis.call("LREM", list, -1, entry)
    end
  end
end
