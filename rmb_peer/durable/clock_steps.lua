-- Moves the deadlines that a doubtful clock has made by its step (`clock_steps.py`), once; it follows `queue.lua`.
-- KEYS: a key that never exists
-- ARGV: the smallest step, the boot's id, the Unix time of the boot, whether the clock is right, whether messages follow
-- Returns: the step in seconds, and whether later steps will move deadlines
local TOTALS, DEADLINES = DURABLE .. "totals", DURABLE .. "deadlines"
local step_s_min, boot, booted_s, is_right, is_storing = tonumber(ARGV[1]), ARGV[2], ARGV[3], ARGV[4] == "1", ARGV[5] == "1"
local known_boot, known_s, since, order = unpack(redis.call("HMGET", TOTALS, "boot", "booted", "since", "order"))
since = known_boot == boot and tonumber(since)
if not since and (is_right or not is_storing) then return { 0, 0 } end

redis.call("DEL", KEYS[1]) -- after a first write, Redis runs a script even if it is out of memory
local step_s = since and booted_s - known_s or 0
if math.abs(step_s) < step_s_min then
  step_s = 0
else
  local found = redis.call("ZRANGE", DEADLINES, "(0", "+inf", "BYSCORE", "WITHSCORES") -- a lower score is a mark
  for i = 1, #found, 2 do
    local score = redis.call("ZSCORE", DURABLE .. "queue:" .. durable_destination(found[i]), found[i])
    if tonumber(score or 0) > since then redis.call("ZADD", DEADLINES, math.max(1, found[i + 1] + step_s), found[i]) end
  end
end
if is_right then
  redis.call("HDEL", TOTALS, "boot", "booted", "since")
else
  redis.call("HSET", TOTALS, "boot", boot, "booted", booted_s, "since", since or order or 0)
end
return { step_s, is_right and 0 or 1 }
