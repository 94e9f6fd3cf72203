-- Records when the counter of evicted keys was last seen to change.
-- KEYS: a key that never exists, the record.
-- ARGV: the Unix time; the counter, or nothing if it is unknown; the server's run id; 1 if only expiring keys are evicted
-- Returns: the record's fields `any`, `expiring` and `count`
local count, run, only_expiring = ARGV[2], ARGV[3], ARGV[4] == "1"
local former = redis.call("HMGET", KEYS[2], "count", "run")
local has_restarted = former[2] and former[2] ~= run -- the counter has then begun at 0 again
if count ~= "" and (count ~= (former[1] or "0") or (has_restarted and count ~= "0")) then
  redis.call("DEL", KEYS[1]) -- after a first write, Redis runs a script even if it is out of memory
  redis.call("HSET", KEYS[2], "count", count, "run", run)
  if count ~= "0" then redis.call("HSET", KEYS[2], only_expiring and "expiring" or "any", ARGV[1]) end -- 0: a restart
end
return redis.call("HMGET", KEYS[2], "any", "expiring", "count")
