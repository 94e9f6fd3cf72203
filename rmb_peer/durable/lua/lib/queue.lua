-- Functions that add a message to its destination's queue and remove it.
-- `keys.py` describes the keys, and `base.MessageId` the ids.
--@include lib/joined_writes.lua
local TOTALS, DEADLINES, INDEX = durable.TOTALS, durable.DEADLINES, durable.INDEX

local function durable_destination(id) return string.match(id, " (%S+) %S+ %S+ %S+$") end

-- Returns the set that lists a queue for ordering keys, or nothing for another queue.
local function durable_lanes(queue)
  local site = string.match(queue, "^(.+)/%d+$")
  return site and durable.LANES_PREFIX .. site
end

local listed, lengths = {}, {} -- by queue: whether this script has listed it, and its length if that is known

local FILE_SIZES, FILE_BYTES = durable.FILE_SIZES, durable.FILE_BYTES
local has_files -- whether FILE_SIZES may exist, once that is known

-- Returns the size of a message's file and the field that counts it, or nothing if it has no file.
local function file_of(name)
  if has_files == nil then has_files = redis.call("EXISTS", FILE_SIZES) == 1 end
  return string.match(has_files and redis.call("HGET", FILE_SIZES, name) or "", "^(%d+) (.+)$")
end

local function file_add(name, size, field)
  has_files = true
  if redis.call("HSETNX", FILE_SIZES, name, size .. " " .. field) == 1 and size ~= "0" then
    redis.call("HINCRBY", FILE_BYTES, field, size)
  end
end

-- Stops counting a message's file. Returns like `file_of`.
local function file_remove(name)
  local size, field = file_of(name)
  if not size then return end
  redis.call("HDEL", FILE_SIZES, name)
  if size ~= "0" and redis.call("HINCRBY", FILE_BYTES, field, "-" .. size) <= 0 then
    redis.call("HDEL", FILE_BYTES, field)
  end
  return size, field
end

-- Appends a message; returns false if it is queued already.
local function durable_add(id, record, deadline_s)
  if not redis.call("SET", durable.MESSAGE_PREFIX .. id, record, "NX") then return false end
  local destination = durable_destination(id)
  later("ZADD", durable.QUEUE_PREFIX .. destination, increase(TOTALS, "order", 1), id)
  later("ZADD", DEADLINES, deadline_s, id)
  later("ZADD", INDEX, "0", id)
  if not listed[destination] then
    redis.call("SADD", durable.DESTINATIONS, destination)
    local lanes = durable_lanes(destination)
    if lanes then redis.call("SADD", lanes, destination) end
  end
  listed[destination], lengths[destination] = true, nil
  increase(durable.STATE_PREFIX .. destination, "bytes", #record)
  increase(TOTALS, "bytes", #record)
  return true
end

-- Removes a message; returns false if it is not queued. Its record moves to the key `heir`, if that is given.
-- It works while Redis is out of memory, because its first write frees memory.
local function durable_remove(id, heir)
  local destination, key = durable_destination(id), durable.MESSAGE_PREFIX .. id
  local queue, state = durable.QUEUE_PREFIX .. destination, durable.STATE_PREFIX .. destination
  later("ZREM", DEADLINES, id)
  later("ZREM", INDEX, id)
  if file_remove(id) then redis.call("HDEL", state, "progress") end
  if redis.call("ZREM", queue, id) == 0 then return false end
  local size = redis.call("STRLEN", key)
  if heir and size > 0 then redis.call("RENAME", key, heir) else redis.call("UNLINK", key, heir or key) end
  lengths[destination] = lengths[destination] and lengths[destination] - 1 or redis.call("ZCARD", queue)
  if lengths[destination] == 0 then
    size = tonumber(redis.call("HGET", state, "bytes") or size)
    redis.call("DEL", state)
    redis.call("SREM", durable.DESTINATIONS, destination)
    local lanes = durable_lanes(destination)
    if lanes then redis.call("SREM", lanes, destination) end
    listed[destination] = nil
  elseif size > 0 then
    increase(state, "bytes", -size)
  end
  if size > 0 then increase(TOTALS, "bytes", -size) end
  return true
end
