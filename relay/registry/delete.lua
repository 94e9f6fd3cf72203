-- Deletes a twin's record and its index entries, and keeps its id and keys from registering again.
-- KEYS: as in exclusion.lua, then ids, changes, other keys, names, prekey marks, former names
-- ARGV: id; `forget` if the twin only leaves a copy, and is not excluded
-- Returns: 1 if the record existed, else 0
local ids, changes, keys, names, marks, former_names = unpack(KEYS, 8)
local id = ARGV[1]
local record = redis.call('HGET', records, id)
if not record then return 0 end
local account = cjson.decode(record).account
local barred = {account}
local excludes = ARGV[2] ~= 'forget'
if excludes then redis.call('HSET', deleted, account, id) end
redis.call('HDEL', accounts, account)
redis.call('HDEL', records, id)
redis.call('HDEL', marks, id)
redis.call('HDEL', former_names, id)
redis.call('ZREM', ids, id)
redis.call('ZREM', changes, id)
for key in (redis.call('HGET', keys, id) or ''):gmatch('%x+') do
    if redis.call('HGET', keys, key) == id then
        redis.call('HDEL', keys, key)
        -- A record may list any key, so another twin's account is spared.
        if excludes and redis.call('HEXISTS', accounts, key) == 0 and redis.call('HSETNX', deleted, key, id) == 1 then
            barred[#barred + 1] = key
        end
    end
end
redis.call('HDEL', keys, id)
local named = redis.call('HGET', names, id)
if named then redis.call('HDEL', names, id, cjson.decode(named).name) end
if excludes then
    redis.call('HSET', deleted, id, table.concat(barred, ' '))
    publish(id, account, 'deleted')
end
return 1
