-- Defines the functions that delete a twin.
-- KEYS: as in exclusion.lua, then ids, changes, other keys, names, prekey marks, former names
--@include lib/exclusion.lua
local ids, changes, keys, names, marks, former_names = unpack(KEYS, 8)

local function drop_name(id)
    local named = redis.call('HGET', names, id)
    if named then redis.call('HDEL', names, id, cjson.decode(named).name) end
end

-- Deletes a record and its index entries. Returns its account and its other keys; nothing if there is no record.
local function drop_record(id)
    local record = redis.call('HGET', records, id)
    if not record then return end
    local account, others = cjson.decode(record).account, {}
    redis.call('HDEL', accounts, account)
    redis.call('HDEL', records, id)
    redis.call('HDEL', marks, id)
    redis.call('HDEL', former_names, id)
    redis.call('ZREM', ids, id)
    redis.call('ZREM', changes, id)
    for key in (redis.call('HGET', keys, id) or ''):gmatch('%x+') do
        if redis.call('HGET', keys, key) == id then
            redis.call('HDEL', keys, key)
            others[#others + 1] = key
        end
    end
    redis.call('HDEL', keys, id)
    drop_name(id)
    return account, others
end

-- Keeps an id and its keys from registering again.
local function bar(id, account, others)
    local barred = {account}
    redis.call('HSET', deleted, account, id)
    for _, key in ipairs(others) do
        -- A record may list any key, so another twin's account is spared.
        if redis.call('HEXISTS', accounts, key) == 0 and redis.call('HSETNX', deleted, key, id) == 1 then
            barred[#barred + 1] = key
        end
    end
    redis.call('HSET', deleted, id, table.concat(barred, ' '))
    publish(id, account, 'deleted')
end
