-- Notes that a handler of this command has not ended in time. See `LATE_HANDLERS` in `keys.py`.
local function report_late(command)
  local time = redis.call("TIME")[1]
  if time - (redis.call("ZSCORE", keys.LATE_HANDLERS, command) or 0) < keys.LATE_KEPT_S / 4 then return end
  redis.call("ZADD", keys.LATE_HANDLERS, time, command)
  redis.call("EXPIRE", keys.LATE_HANDLERS, keys.LATE_KEPT_S)
end
