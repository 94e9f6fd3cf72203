-- Records, once, which data was in Redis before the default limits applied to it.
-- KEYS: the record, dead letters
-- ARGV: unused
-- Returns: the Unix millisecond of that moment, and the size of the dead letters then; 0 once all of those are gone
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local EARLIER, DEAD = KEYS[1], KEYS[2]
if redis.call("EXISTS", EARLIER) == 0 then
  local now = redis.call("TIME")
  local until_ms = now[1] .. string.format("%03d", math.floor(now[2] / 1000))
  redis.call("HSET", EARLIER, "until_ms", until_ms, "dead_bytes", redis.call("MEMORY", "USAGE", DEAD, "SAMPLES", 0) or 0)
end
local until_ms, dead_bytes = unpack(redis.call("HMGET", EARLIER, "until_ms", "dead_bytes"))
if dead_bytes ~= "0" and #redis.call("XRANGE", DEAD, "-", until_ms, "COUNT", 1) == 0 then
  dead_bytes = "0"
  redis.call("HSET", EARLIER, "dead_bytes", dead_bytes)
end
return { tonumber(until_ms), tonumber(dead_bytes) }
