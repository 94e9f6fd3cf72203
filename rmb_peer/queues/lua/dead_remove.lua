-- Retries or purges dead letters, in the given order; it follows `dead_index.lua`.
-- ARGV: the list that gets their content, or "" to purge them; its maximum length; their ids
-- Returns: the number of ids that were handled, 1 if the list is full, the ids that stay because their key is taken,
--   then the ids of the other letters that existed
local list, length_max, STEP_BYTES = ARGV[1], tonumber(ARGV[2]), 4 * 1024 * 1024
local length = list ~= "" and redis.call("LLEN", list) -- a key of a wrong type fails here, before anything is removed
local result, bytes = { 0, 0, {} }, 0
for i = 3, #ARGV do
  local row = length and redis.call("XRANGE", DEAD, ARGV[i], ARGV[i])[1]
  local size = 0
  if row then
    if length >= length_max then
      result[2] = 1
      break
    end
    size = requeue(row, list)
    if size then length, bytes = length + 1, bytes + size end
  end
  if not size then
    table.insert(result[3], ARGV[i])
  elseif remove(ARGV[i]) then
    result[#result + 1] = ARGV[i]
  end
  result[1] = i - 2
  if bytes >= STEP_BYTES then break end
end
save()
return result
