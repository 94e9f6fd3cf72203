-- Measures the queues of the destinations in ARGV (`quota.py`).
-- Returns for each: the messages and bytes in its queue and its queues for ordering keys; those of all queues; the name,
--   key and `shared` field of each queue for ordering keys; the bytes of its copies, and of all spare values; the
--   number of its generations, and of all
local rows, all_count = {}, redis.call("ZCARD", durable.DEADLINES)
for i, destination in ipairs(ARGV) do
  local count, lanes = redis.call("ZCARD", durable.QUEUE_PREFIX .. destination), {}
  local bytes = tonumber(redis.call("HGET", durable.STATE_PREFIX .. destination, "bytes") or 0)
  for _, queue in ipairs(redis.call("SMEMBERS", durable.LANES_PREFIX .. destination)) do
    local state = redis.call("HMGET", durable.STATE_PREFIX .. queue, "bytes", "key", "shared")
    count, bytes = count + redis.call("ZCARD", durable.QUEUE_PREFIX .. queue), bytes + (state[1] or 0)
    if state[2] then lanes[#lanes + 1] = { queue, state[2], state[3] or "" } end
  end
  local all_bytes, copies, spare, generations, all_generations = unpack(redis.call(
    "HMGET", durable.TOTALS, "bytes", "spare:" .. destination, "spare", "generations:" .. destination, "generations"))
  spare = tonumber(spare or 0)
  copies = math.min(tonumber(copies or 0), spare) -- in stored data, only the total may be current
  rows[i] = { count, bytes, all_count, tonumber(all_bytes or 0), lanes, copies, spare,
    tonumber(generations or 0), tonumber(all_generations or 0) }
end
return rows
