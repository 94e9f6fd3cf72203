-- Replaces records, whose uids begin with the same two characters, by a pack. Each keeps its expiry. A record without one is
-- left out: it is gone, or pending again after a rollback.
-- ARGV: the compressed records, the joined digests of their marks, then their uids.
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/answered.lua
despite_full()
local uids, now, last, expiries, names = { unpack(ARGV, 3) }, tonumber(redis.call("TIME")[1]), 0, {}, {}
for i, uid in ipairs(uids) do
  local name = keys.BACKLOG_PREFIX .. uid
  local left_s = redis.call("TTL", name)
  if left_s > 0 and left_s < 65536 then
    names[#names + 1], expiries[i], last = name, now + left_s, math.max(last, now + left_s)
  end
end
if #names == 0 then return end
local head, digests = {}, {}
for i, uid in ipairs(uids) do
  if expiries[i] then
    digests[#digests + 1] = ARGV[2]:sub(16 * i - 15, 16 * i)
    head[i] = hash_of(uid) .. struct.pack(">I2", last - expiries[i]) .. digests[#digests]
  else
    head[i] = string.rep("\255", 24)
  end
end
local key = keys.ANSWERED_PREFIX .. uids[1]:sub(1, 2)
redis.call("ZREMRANGEBYSCORE", key, "-inf", now - 1)
redis.call("ZADD", key, last, string.char(#uids) .. table.concat(head) .. ARGV[1])
if now + redis.call("TTL", key) <= last then redis.call("EXPIREAT", key, last + 1) end
redis.call("DEL", unpack(names))

-- An emptied set has lost its expiry. It leaves the index, so that `marks.lua` treats it as new.
local times, is_changed = {}, false
for time in (redis.call("GET", keys.MARKS) or ""):gmatch("%d+") do
  local set = keys.MARKS .. ":" .. time
  if redis.call("SREM", set, unpack(digests)) > 0 and redis.call("EXISTS", set) == 0 then
    is_changed = true
  else
    times[#times + 1] = time
  end
end
if is_changed then redis.call("SET", keys.MARKS, table.concat(times, " ")) end
