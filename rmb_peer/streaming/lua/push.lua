-- Pushes consecutive parts of a stream to its reply list, atomically with the stream's position. Safe to repeat.
-- KEYS: deadlines, positions of received streams
-- ARGV: prefix of backlog keys, the "caller has gone" marker, expiry of the list of an ended stream, then:
--   uid, reply list, number of the first part, payload bytes after the last one, the new deadline,
--   mode: "more", "last", or "replace" for a last entry that replaces the unread ones; then the parts, if any
-- Returns: the length of the list, or -1 the request has ended, -2 the caller has gone, -3 the stored position is another
--   one, -4 the reply list is a key of another type
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local DEADLINES, POSITIONS = KEYS[1], KEYS[2]
local BACKLOG, GONE, unread_s, uid, list, first, bytes, deadline, mode = unpack(ARGV, 1, 9)
local count = #ARGV - 9
local own_max = mode == "replace" and 1 or first + math.max(count, 1) -- a longer list also holds other responses

local function finish(result)
  redis.call("HDEL", POSITIONS, uid)
  redis.call("ZREM", DEADLINES, uid)
  redis.call("DEL", BACKLOG .. uid)
  local length = redis.pcall("LLEN", list)
  local is_own = type(length) == "number" and length <= own_max
  if is_own and redis.call("TTL", list) == -1 then redis.call("EXPIRE", list, unread_s) end
  return result
end

-- Removes the parts that have the same `ref` as the last entry. Other entries keep their order.
local function remove_parts(length)
  local head = ARGV[10]:match('^.-,"dat":')
  for _ = 1, length do
    local entry = redis.call("RPOP", list)
    if entry:sub(1, #head) ~= head or not entry:find(',"part":%d+,"more":true') then redis.call("LPUSH", list, entry) end
  end
end

if not redis.call("ZSCORE", DEADLINES, uid) then return finish(-1) end
local length = redis.pcall("LLEN", list)
if type(length) == "table" then return finish(redis.pcall("GET", list) == GONE and -2 or -4) end

local stored = tonumber((redis.call("HGET", POSITIONS, uid) or ""):match("^%d+") or 0)
if mode == "replace" then
  remove_parts(length)
elseif stored ~= tonumber(first) then
  return mode == "more" and stored == first + count and length or -3
end

if first == "0" and length > 0 then redis.call("PERSIST", list) end -- an earlier error or stream may have set an expiry
for i = 10, #ARGV do length = redis.call("LPUSH", list, ARGV[i]) end
if mode ~= "more" then return finish(length) end
if count > 0 then redis.call("HSET", POSITIONS, uid, string.format("%d %s", first + count, bytes)) end
if length > 0 then redis.call("ZADD", DEADLINES, "XX", deadline, uid) end -- also while the reader causes the pause
return length
