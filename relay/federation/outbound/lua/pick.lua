-- Reads entries of an outbox by id, and omits those that are gone.
-- KEYS: stream
-- ARGV: the entry ids
local entries = {}
for _, id in ipairs(ARGV) do entries[#entries + 1] = redis.call('XRANGE', KEYS[1], id, id)[1] end
return entries
