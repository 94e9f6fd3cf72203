-- Begins the hold of a starting gateway, unless nothing can become due during it. The hold of a start that has
-- crashed is renewed only if it was marked as renewable.
-- KEYS: the hold, retry set
if redis.call("ZCOUNT", KEYS[2], "-inf", redis.call("TIME")[1] + keys.SCHEDULE_HOLD_S) > 0 then
  if tonumber(redis.call("GET", KEYS[1])) == keys.HOLD_RENEWABLE then
    redis.call("DEL", KEYS[1])
  end
  redis.call("SET", KEYS[1], 1, "NX", "EX", keys.SCHEDULE_HOLD_KEPT_S)
end
