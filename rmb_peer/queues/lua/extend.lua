-- Makes heartbeats last at least a given time, also those that have expired.
-- KEYS: heartbeats
-- ARGV: seconds; the TTL above which Redis has restored a heartbeat (`store/heartbeats.py`), and the seconds for such a one
for _, key in ipairs(KEYS) do
  local left_s = redis.call("TTL", key)
  if left_s == -2 then
    redis.call("SET", key, "awaited", "EX", ARGV[1])
  elseif left_s > tonumber(ARGV[2]) then -- before a janitor of 0.4.0 gives it an hour
    redis.call("EXPIRE", key, ARGV[3])
  elseif left_s >= 0 and left_s < tonumber(ARGV[1]) then
    redis.call("EXPIRE", key, ARGV[1])
  end
end
