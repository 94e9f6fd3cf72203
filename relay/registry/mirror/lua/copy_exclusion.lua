-- Excludes a twin in a copy, which may lack its record; or frees a deleted twin's id, but not its account.
-- KEYS: as in exclusion.lua
-- ARGV: id, account, and `deleted`, `suspended`, or `reissued` if the registry has given the id to this other account
--@include relay/registry/lua/lib/exclusion.lua
local id, account, state = unpack(ARGV)
if state == 'reissued' then
    if redis.call('HDEL', deleted, id) == 1 then publish(id, account, 'active') end
    return
end
local before = cjson.decode(redis.call('HGET', exclusions, id) or '{}')
if state == 'deleted' then
    redis.call('HSET', deleted, id, account, account, id)
elseif before.state == 'deleted' then
    return
end
if before.state ~= state or before.account ~= account then publish(id, account, state) end
