-- Gives a twin a site name that no other twin has, and frees its previous name.
-- KEYS: names, records, former names, changes, number of the last change
-- ARGV: id, name, version, the signed name as JSON, the keys that may sign for the twin now
-- Returns: `stored`, `no twin`, `taken` or `old`
local names, records, former_names, changes, last_change = unpack(KEYS)
local id, name, version, signed, signers = unpack(ARGV)
local FORMER_KEPT = 16

-- The first name is always kept, because the operator and the other sites know the twin by it.
local function remember(former)
    local kept = {}
    for one in (redis.call('HGET', former_names, id) or ''):gmatch('%S+') do
        if one ~= former or #kept == 0 then kept[#kept + 1] = one end
    end
    if kept[1] ~= former then kept[#kept + 1] = former end
    if #kept > FORMER_KEPT then table.remove(kept, 2) end
    redis.call('HSET', former_names, id, table.concat(kept, ' '))
end

if redis.call('HEXISTS', records, id) == 0 then return 'no twin' end
local holder = redis.call('HGET', names, name)
if holder and holder ~= id and redis.call('HEXISTS', records, holder) == 1 then return 'taken' end
local before = redis.call('HGET', names, id)
if before == signed then return 'stored' end
if before then
    before = cjson.decode(before)
    -- The version of a revoked key is ignored, or that key could block the name with the highest version.
    if tonumber(version) <= before.version and signers:find(before.key, 1, true) then return 'old' end
    redis.call('HDEL', names, before.name)
    if before.name ~= name then remember(before.name) end
end
if holder then redis.call('HDEL', names, holder) end -- a deleted twin may have left its name
redis.call('HSET', names, name, id, id, signed)
redis.call('ZADD', changes, redis.call('INCR', last_change), id) -- for the copies of other relays
return 'stored'
