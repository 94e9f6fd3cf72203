-- Says whether due scheduled messages must wait for the cancellations that a starting gateway has yet to read.
-- KEYS: the hold
-- Returns: 1 or nil
local age_s = keys.SCHEDULE_HOLD_KEPT_S - redis.call("TTL", KEYS[1])
return age_s >= 0 and age_s < keys.SCHEDULE_HOLD_S
