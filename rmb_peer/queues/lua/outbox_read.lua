-- Reads a range of the outbox. A stored entry may be oversized.
-- KEYS: the outbox
-- ARGV: size limit of an entry, start of the range, count limit
-- Returns: as XRANGE
--@include lib/shortened.lua
local rows = redis.call("XRANGE", KEYS[1], ARGV[2], "+", "COUNT", ARGV[3])
for _, row in ipairs(rows) do
  for at, value in ipairs(row[2]) do row[2][at] = shortened(value, ARGV[1]) end
end
return rows
