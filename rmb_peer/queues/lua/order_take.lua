-- Moves a batch of messages to be ordered into the outbox, oldest first, and stamps it, unless the outbox holds a batch.
-- KEYS: the input list, the outbox, its stamp
-- ARGV: count limit, byte limit, the stamp for a new batch
-- Returns: the stamp, and the batch, newest first
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/shortened.lua
despite_full()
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
local batch = redis.call("LRANGE", outbox, 0, -1)
for at, entry in ipairs(batch) do batch[at] = shortened(entry) end
return { redis.call("GET", stamp), batch }
