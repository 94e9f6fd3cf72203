-- Moves publications or subscriptions into a batch list, oldest first, unless that list still holds a batch.
-- KEYS: the staging list of the BLMOVE, the input list, the batch
-- ARGV: count limit, byte limit
-- Returns: the batch, newest first
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/shortened.lua
despite_full()
if redis.call("EXISTS", KEYS[3]) == 0 then
  local left, bytes_left = tonumber(ARGV[1]), tonumber(ARGV[2])
  for _, list in ipairs({ KEYS[1], KEYS[2] }) do
    while left > 0 and bytes_left > 0 do
      local item = redis.call("LMOVE", list, KEYS[3], "RIGHT", "LEFT")
      if not item then break end
      left, bytes_left = left - 1, bytes_left - #item
    end
  end
end
local batch = redis.call("LRANGE", KEYS[3], 0, -1)
for at, entry in ipairs(batch) do batch[at] = shortened(entry) end
return batch
