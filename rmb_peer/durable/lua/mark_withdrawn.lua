-- Lowers the deadlines of waiting messages to marks, which the gateway then acts on.
-- KEYS: deadlines, queue, its state, a key that never exists
-- ARGV: 1 to change nothing, then pairs of mark and id
-- Returns: how many still waited, and how many of those may have arrived
if ARGV[1] ~= "1" then redis.call("DEL", KEYS[4]) end -- after a first write, a full Redis runs the script
local sent, marked, uncertain = tonumber(redis.call("HGET", KEYS[3], "sent")) or 0, 0, 0
for i = 2, #ARGV, 2 do
  local order = redis.call("ZSCORE", KEYS[2], ARGV[i + 1])
  if order then
    if ARGV[1] ~= "1" then redis.call("ZADD", KEYS[1], "LT", ARGV[i], ARGV[i + 1]) end
    marked, uncertain = marked + 1, uncertain + (tonumber(order) <= sent and 1 or 0)
  end
end
return { marked, uncertain }
