-- Says whether due scheduled messages must wait for the cancellations that a starting gateway has yet to read.
-- KEYS: the hold
-- ARGV: 1 if the caller may reach a restarted Redis before the gateway has set the hold
-- Returns: 1 or nil
local age_s
local left_s = redis.call("TTL", KEYS[1])
if left_s >= 0 then
  age_s = keys.SCHEDULE_HOLD_KEPT_S - left_s
elseif ARGV[1] == "1" then
  local info = redis.pcall("INFO", "server") -- it may be denied
  age_s = type(info) == "string" and tonumber(info:match("uptime_in_seconds:(%d+)"))
end
return age_s and age_s >= 0 and age_s < keys.SCHEDULE_HOLD_S
