-- Moves what programs pushed about topics into a batch of its own, oldest first, unless there still is one.
-- KEYS: what a blocking move fetched, the list behind it, the batch
-- ARGV: the batch is closed at this count, or at these bytes
-- Returns: the batch, newest first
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
return redis.call("LRANGE", KEYS[3], 0, -1)
