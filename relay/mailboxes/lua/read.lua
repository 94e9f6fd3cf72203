-- Reads a page of a mailbox or an outbox.
-- KEYS: mailbox
-- ARGV: the id before the page, maximum entries, maximum bytes, and optionally the last id to read
-- Returns: 1 if it is the last page, else 0; the entries
local page, size, last = {}, 0, ARGV[1]
while #page < tonumber(ARGV[2]) and size < tonumber(ARGV[3]) do
  local found = redis.call('XRANGE', KEYS[1], '(' .. last, ARGV[4] or '+', 'COUNT', 1)
  if #found == 0 then return {1, page} end
  page[#page + 1] = found[1]
  last = found[1][1]
  for _, value in ipairs(found[1][2]) do size = size + #value end
end
return {0, page}
