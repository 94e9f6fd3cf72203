-- Describes one page of the queues (`backlog.py`).
-- KEYS: the set of queues
-- ARGV: the cursor, prefix of the queues, prefix of their states
local page, rows = redis.call("SSCAN", KEYS[1], ARGV[1], "COUNT", 500), {}
for i, name in ipairs(page[2]) do
  local state = redis.call("HMGET", ARGV[3] .. name, "bytes", "progress", "refused", "error", "key", "shared")
  local oldest = redis.call("ZRANGE", ARGV[2] .. name, 0, 0)[1]
  rows[i] = { redis.call("ZCARD", ARGV[2] .. name), state[1] or 0, oldest or "", unpack(state, 2, 6) }
end
return { page[1], rows }
