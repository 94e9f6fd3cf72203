-- Removes a batch that a client has read from the end of its reply list. A repeated or late call removes nothing.
-- KEYS: reply list, number of the last removed batch
-- ARGV: the batch's number, its length, seconds to keep the number, and its entries if Redis may have lost some
if tonumber(redis.call("GET", KEYS[2]) or 0) >= tonumber(ARGV[1]) then return end
if #ARGV == 3 then
  if redis.call("LLEN", KEYS[1]) == 0 then return end -- a client that has closed must leave no key
  redis.call("LTRIM", KEYS[1], 0, -1 - ARGV[2])
end
for at = 4, #ARGV do redis.call("LREM", KEYS[1], -1, ARGV[at]) end
redis.call("SET", KEYS[2], ARGV[1], "EX", ARGV[3]) -- a full Redis accepts this only after another write
