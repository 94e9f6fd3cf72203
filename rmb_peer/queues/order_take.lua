-- Moves what programs want ordered into the outbox, oldest first, and stamps that batch; unless there still is one.
-- KEYS: the list of programs, the outbox, its stamp
-- ARGV: largest count, bytes after which no more is taken, the stamp for a new batch
-- Returns: the stamp, and the batch, newest first
local input, outbox, stamp = unpack(KEYS)
if redis.call("EXISTS", outbox) == 0 then
  local count, bytes = tonumber(ARGV[1]), 0
  repeat
    local item = redis.call("LMOVE", input, outbox, "RIGHT", "LEFT")
    if item then count, bytes = count - 1, bytes + #item end
  until not item or count == 0 or bytes >= tonumber(ARGV[2])
  if redis.call("EXISTS", outbox) == 0 then return { ARGV[3], {} } end
  redis.call("DEL", stamp)
end
redis.call("SET", stamp, ARGV[3], "NX")
return { redis.call("GET", stamp), redis.call("LRANGE", outbox, 0, -1) }
