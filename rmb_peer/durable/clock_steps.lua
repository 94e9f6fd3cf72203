-- Moves the deadlines by a step of the clock (`clock_steps.py`), once; it follows `queue.lua`.
-- KEYS: a key that never exists. ARGV: the smallest step, the boot's id, the Unix time of the boot, a `Use`
-- Returns: the step in seconds
local TOTALS, STORING, EXCHANGING = DURABLE .. "totals", 1, 2
local step_s_min, boot, booted_s, use = tonumber(ARGV[1]), ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
local known_boot, known_s, since, order = unpack(redis.call("HMGET", TOTALS, "boot", "booted", "since", "order"))
local step_s = known_boot == boot and booted_s - known_s or 0
if math.abs(step_s) < step_s_min then step_s = 0 end
if step_s == 0 and use < STORING then return 0 end
since = known_boot == boot and tonumber(since) or tonumber(order) or 0

-- Moves the scores of the members that `moves` accepts. A score up to 0 is a mark, not a time.
local function shift(name, moves)
  local found = redis.call("ZRANGE", DURABLE .. name, "(0", "+inf", "BYSCORE", "WITHSCORES")
  for i = 1, #found, 2 do
    if moves(found[i]) then redis.call("ZADD", DURABLE .. name, math.max(1, found[i + 1] + step_s), found[i]) end
  end
end

redis.call("DEL", KEYS[1]) -- after a first write, Redis runs a script even if it is out of memory
if step_s ~= 0 then
  shift("deadlines", function(id)
    return tonumber(redis.call("ZSCORE", DURABLE .. "queue:" .. durable_destination(id), id) or 0) > since
  end)
  if since < 0 then
    for _, name in ipairs({ "awaited-deadlines", "spares" }) do shift(name, tostring) end
    shift("owed-deadlines", function(name) return redis.call("HINCRBY", DURABLE .. "owed:" .. name, "shift", step_s) end)
  end
end
redis.call("HSET", TOTALS, "boot", boot, "booted", booted_s, "since", use == EXCHANGING and -1 or since)
return step_s
