-- Moves the deadlines that a doubtful clock has made by its step (`clock_steps.py`), once.
-- KEYS: a key that never exists. ARGV: the smallest step, the boot's id, the Unix time of the boot, an `_Occasion`
-- Returns: the seconds by which deadlines have moved
--@include lib/queue.lua
local STORING, CONFIRMED = 1, 2
local step_s_min, boot, booted_s, occasion = tonumber(ARGV[1]), ARGV[2], ARGV[3], tonumber(ARGV[4])
local known_boot, known_s, since, order = unpack(redis.call("HMGET", TOTALS, "boot", "booted", "since", "order"))
local is_unchanged = known_boot == boot and math.abs(booted_s - known_s) < step_s_min
since = known_boot == boot and tonumber(since)
if is_unchanged and not (since and occasion == CONFIRMED) then return 0 end
if not since and occasion < STORING then return 0 end

redis.call("DEL", KEYS[1]) -- after a first write, Redis runs a script even if it is out of memory
local step_s = since and not is_unchanged and booted_s - known_s or 0
if step_s ~= 0 then
  local found = redis.call("ZRANGE", DEADLINES, "(0", "+inf", "BYSCORE", "WITHSCORES") -- a lower score is a mark
  for i = 1, #found, 2 do
    local score = redis.call("ZSCORE", durable.QUEUE_PREFIX .. durable_destination(found[i]), found[i])
    if tonumber(score or 0) > since then redis.call("ZADD", DEADLINES, math.max(1, found[i + 1] + step_s), found[i]) end
  end
end
redis.call("HSET", TOTALS, "boot", boot, "booted", booted_s, "since", since or order or 0)
if occasion == CONFIRMED then redis.call("HDEL", TOTALS, "since") end
return step_s
