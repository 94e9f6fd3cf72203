-- Pushes the receipts of the batch in the ordered-list outbox and deletes the batch, if it still has the given stamp.
-- KEYS: the outbox, its stamp
-- ARGV: list length limit, the "caller has gone" marker, expiry of a new list, the stamp, then for each receipt: list, value
-- Returns: the zero-based indices of the receipts that could not be pushed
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
