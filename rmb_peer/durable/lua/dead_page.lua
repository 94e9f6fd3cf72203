-- Returns a bounded page of a stream.
-- ARGV: the first id, the last id, XRANGE or XREVRANGE, the entry limit
local rows, bytes, first = {}, 0, ARGV[1]
while #rows < tonumber(ARGV[4]) and bytes < 4 * 1024 * 1024 do
  local row = redis.call(ARGV[3], KEYS[1], first, ARGV[2], "COUNT", 1)[1]
  if not row then break end
  for _, text in ipairs(row[2]) do bytes = bytes + #text end
  rows[#rows + 1], first = row, "(" .. row[1]
end
return rows
