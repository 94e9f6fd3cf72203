-- Retries or purges dead letters, in the given order.
-- ARGV: the list that gets their content, or "" to purge them; its maximum length; their ids
-- Returns: the number of ids that were handled, 1 if the list is full, the ids that stay because their key is taken,
--   then the ids of the other letters that existed
--@include rmb_peer/queues/lua/lib/dead_index.lua
dead.open()
local list, length_max, STEP_BYTES = ARGV[1], tonumber(ARGV[2]), 4 * 1024 * 1024
local length = list ~= "" and redis.call("LLEN", list) -- a key of a wrong type fails here, before anything is removed

-- Cancels the waiting report of a late letter that the receiver runs again, and deletes the copy that it showed
-- (`durable/failed_copies.py`). That report would make the sender's status offer another retry, without a warning and
-- despite the key.
local function withdraw_report(row)
  local fields = {}
  for at = 1, #row[2], 2 do fields[row[2][at]] = row[2][at + 1] end
  local head = fields.late and read_head(fields.raw or "")
  if not head then return end
  local queue, copy = head.source .. "/reports", keys.FAILED_PREFIX .. head.name
  local queued = head.uid .. " " .. queue
  for _, id in ipairs(redis.call("ZRANGE", durable.INDEX, "[" .. queued .. " ", "(" .. queued .. "!", "BYLEX")) do
    redis.call("ZADD", durable.DEADLINES, "XX", durable.WITHDRAWN_SCORE, id)
    redis.call("HINCRBY", durable.STATE_PREFIX .. queue, "failed", 0 - redis.call("STRLEN", copy))
    redis.call("UNLINK", copy)
  end
end

local result, bytes = { 0, 0, {} }, 0
for i = 3, #ARGV do
  local row = length and redis.call("XRANGE", keys.DEAD, ARGV[i], ARGV[i])[1]
  local size = 0
  if row then
    if length >= length_max then
      result[2] = 1
      break
    end
    size = dead.requeue(row, list)
    if size then
      withdraw_report(row)
      length, bytes = length + 1, bytes + size
    end
  end
  if not size then
    table.insert(result[3], ARGV[i])
  elseif dead.remove(ARGV[i]) then
    result[#result + 1] = ARGV[i]
  end
  result[1] = i - 2
  if bytes >= STEP_BYTES then break end
end
dead.save()
return result
