-- Returns the ids and deadlines of the oldest messages of one page of the queues; at first also the earliest deadlines.
-- KEYS: the set of queues, deadlines
-- ARGV: the cursor, prefix of the queues
local page = redis.call("SSCAN", KEYS[1], ARGV[1], "COUNT", 500)
local rows = ARGV[1] == "0" and redis.call("ZRANGE", KEYS[2], 0, 499, "WITHSCORES") or {}
for _, name in ipairs(page[2]) do
  local oldest = redis.call("ZRANGE", ARGV[2] .. name, 0, 0)[1]
  local deadline = oldest and redis.call("ZSCORE", KEYS[2], oldest)
  if deadline then table.insert(rows, oldest); table.insert(rows, deadline) end
end
return { page[1], rows }
