-- Begins the hold of a starting gateway, unless nothing can become due during it.
-- KEYS: the hold, retry set
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
if redis.call("ZCOUNT", KEYS[2], "-inf", redis.call("TIME")[1] + keys.SCHEDULE_HOLD_S) > 0 then
  redis.call("SET", KEYS[1], 1, "EX", keys.SCHEDULE_HOLD_KEPT_S)
end
