-- Functions that add a message to its destination's queue and remove it. Scripts begin with this file.
-- `keys.py` describes the keys, and `base.MessageId` the ids.
local DURABLE = "rmb:durable:"

local function durable_destination(id) return string.match(id, " (%S+) %S+ %S+ %S+$") end

-- Returns the set that lists a queue for ordering keys, or nothing for another queue.
local function durable_lanes(queue)
  local site = string.match(queue, "^(.+)/%d+$")
  return site and DURABLE .. "lanes:" .. site
end

-- Returns the messages and bytes that wait in a queue and in its destination's queues for ordering keys; then those of
-- all queues; then the name, key and `shared` field of each queue for ordering keys.
local function durable_usage(destination)
  local count, bytes, lanes = redis.call("ZCARD", DURABLE .. "queue:" .. destination), 0, {}
  for _, queue in ipairs(redis.call("SMEMBERS", DURABLE .. "lanes:" .. destination)) do
    local state = redis.call("HMGET", DURABLE .. "state:" .. queue, "bytes", "key", "shared")
    count, bytes = count + redis.call("ZCARD", DURABLE .. "queue:" .. queue), bytes + (state[1] or 0)
    if state[2] then lanes[#lanes + 1] = { queue, state[2], state[3] or "" } end
  end
  return count, bytes + (redis.call("HGET", DURABLE .. "state:" .. destination, "bytes") or 0),
    redis.call("ZCARD", DURABLE .. "deadlines"),
    tonumber(redis.call("HGET", DURABLE .. "totals", "bytes") or 0), lanes
end

-- Appends a message; returns false if it is queued already.
local function durable_add(id, record, deadline_s)
  if not redis.call("SET", DURABLE .. "message:" .. id, record, "NX") then return false end
  local destination = durable_destination(id)
  redis.call("ZADD", DURABLE .. "queue:" .. destination, redis.call("HINCRBY", DURABLE .. "totals", "order", 1), id)
  redis.call("ZADD", DURABLE .. "deadlines", deadline_s, id)
  redis.call("ZADD", DURABLE .. "index", 0, id)
  redis.call("SADD", DURABLE .. "destinations", destination)
  local lanes = durable_lanes(destination)
  if lanes then redis.call("SADD", lanes, destination) end
  redis.call("HINCRBY", DURABLE .. "state:" .. destination, "bytes", #record)
  redis.call("HINCRBY", DURABLE .. "totals", "bytes", #record)
  return true
end

-- Removes a message; returns false if it is not queued. It works while Redis is out of memory, because its first write
-- frees memory.
local function durable_remove(id)
  local destination = durable_destination(id)
  local queue, state = DURABLE .. "queue:" .. destination, DURABLE .. "state:" .. destination
  redis.call("ZREM", DURABLE .. "deadlines", id)
  redis.call("ZREM", DURABLE .. "index", id)
  if redis.call("ZREM", queue, id) == 0 then return false end
  local size = redis.call("STRLEN", DURABLE .. "message:" .. id)
  redis.call("UNLINK", DURABLE .. "message:" .. id)
  if redis.call("EXISTS", queue) == 0 then
    size = tonumber(redis.call("HGET", state, "bytes") or size)
    redis.call("DEL", state)
    redis.call("SREM", DURABLE .. "destinations", destination)
    local lanes = durable_lanes(destination)
    if lanes then redis.call("SREM", lanes, destination) end
  elseif size > 0 then
    redis.call("HINCRBY", state, "bytes", -size)
  end
  if size > 0 then redis.call("HINCRBY", DURABLE .. "totals", "bytes", -size) end
  return true
end
