-- Ends the batch in the outbox of ordered lists, if it still has this stamp: pushes its receipts, and forgets it.
-- KEYS: the outbox, its stamp
-- ARGV: entries a list may hold, what stands for a caller that has gone, seconds that a new list is kept, the stamp, then
--   for each receipt: list, value
-- Returns: the places of the receipts that their lists could not take, from 0
local failed = {}
if redis.call("GET", KEYS[2]) ~= ARGV[4] then return failed end
redis.call("UNLINK", KEYS[1], KEYS[2])
for i = 5, #ARGV, 2 do
  local list = ARGV[i]
  local length = redis.pcall("LLEN", list)
  if type(length) == "number" and length < tonumber(ARGV[1]) then
    redis.call("LPUSH", list, ARGV[i + 1])
    if length == 0 or redis.call("TTL", list) >= 0 then redis.call("EXPIRE", list, ARGV[3]) end
  elseif redis.pcall("GET", list) ~= ARGV[2] then
    failed[#failed + 1] = (i - 5) / 2
  end
end
return failed
