-- Empties the directory for a later signing key, undoes its effects on the registry, and fills it again.
-- KEYS: as in merging.lua, then the name of the change feed
-- ARGV: as in merging.lua
-- Returns: false unless the generation is later than the stored one
--@include lib/merging.lua
local generation = ARGV[3]
if not is_after(generation, redis.call('HGET', KEYS[19], 'generation') or '') then return false end
redis.call('HSET', KEYS[19], 'generation', generation)  -- a full Redis rejects only a script's first write
redis.call('HDEL', KEYS[19], 'latest', 'recovery', 'later', 'rival')
redis.call('UNLINK', entries, KEYS[16], KEYS[17], KEYS[18], KEYS[#KEYS], deleted, claims, arrivals)
redis.call('HSET', arrivals, 'start', now_us)
takes_notes = false
for _, id in ipairs(redis.call('ZRANGE', excluded_ids, 0, -1)) do
    publish(id, cjson.decode(redis.call('HGET', exclusions, id) or '{}').account or '', 'active')
end

local joined_as = {}
for at = 9, #ARGV, 6 do
    local id, account = ARGV[at]:match('^site (%d+) (%x+)')
    if id then joined_as[id] = account end
end

local function descends(record, account)
    for _, root in ipairs(record.roots or {}) do
        if root.account == account then return true end
    end
    return record.account == account
end

local owners = redis.call('HGETALL', accounts)
for at = 1, #owners, 2 do
    local account, id = owners[at], owners[at + 1]
    local record = redis.call('HGET', records, id)
    record = record and cjson.decode(record)
    if record and not descends(record, joined_as[id]) then drop_record(id) end
    if not record or record.account ~= account then redis.call('HDEL', accounts, account) end
end
return merge()
