-- Lets a deleted twin register again, and keeps its id for its account.
-- KEYS: as in exclusion.lua, then claims
-- ARGV: id, time, 1 if this is a standalone registry
-- Returns: 1 if the twin was deleted, else 0
--@include lib/exclusion.lua
local id, now, standalone = unpack(ARGV)
local kept = redis.call('HGET', deleted, id)
if not kept then return 0 end
for key in kept:gmatch('%x+') do
    if redis.call('HGET', deleted, key) == id then redis.call('HDEL', deleted, key) end
end
redis.call('HDEL', deleted, id)
if standalone == '1' then
    local account = kept:match('%x+')
    if redis.call('HSETNX', accounts, account, id) == 1 then redis.call('ZADD', KEYS[8], now, account) end
    publish(id, account, 'active')
end
return 1
