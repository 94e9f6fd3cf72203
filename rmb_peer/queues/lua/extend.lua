-- Makes heartbeats last at least a given time, also those that have expired.
-- KEYS: heartbeats
-- ARGV: seconds
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
for _, key in ipairs(KEYS) do
  local left_s = redis.call("TTL", key)
  if left_s == -2 then
    redis.call("SET", key, "awaited", "EX", ARGV[1])
  elseif left_s >= 0 and left_s < tonumber(ARGV[1]) then
    redis.call("EXPIRE", key, ARGV[1])
  end
end
