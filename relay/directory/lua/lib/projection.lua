-- Defines `project`, which applies a new entry to the registry, so that the two never disagree.
-- KEYS: as in deletion.lua, then claims, entries
--@include relay/registry/lua/lib/deletion.lua
local claims, entries = unpack(KEYS, 14)

-- Lua compares strings by the server's locale.
local function is_after(a, b)
    for at = 1, #a do
        if a:byte(at) ~= b:byte(at) then return a:byte(at) > (b:byte(at) or 0) end
    end
    return false
end

-- Returns the fact and the order of a twin's entry among the sites.
local function site_of(id)
    local order, json = (redis.call('HGET', entries, 'sites ' .. id) or ''):match('^(%x+) %x+ (.*)$')
    local is_json, site = pcall(function() return cjson.decode(cjson.decode(json).value) end)
    return is_json and type(site) == 'table' and site or {}, order or ''
end

local function release(account, id)
    if type(account) ~= 'string' or redis.call('HGET', accounts, account) ~= id then return end
    redis.call('HDEL', accounts, account)
    redis.call('ZREM', claims, account)
end

local project = {}

function project.site(id, order, account, name)
    if redis.call('HEXISTS', deleted, id) == 1 then return end
    if redis.call('HEXISTS', records, id) == 0 then
        redis.call('HSETNX', accounts, account, id)
        redis.call('ZREM', claims, account)
    end
    local signed = redis.call('HGET', names, id)
    if signed and cjson.decode(signed).name ~= name then drop_name(id) end
    local holder = name and redis.call('HGET', names, name)
    if holder and holder ~= id and is_after(order, select(2, site_of(holder))) then drop_name(holder) end
end

function project.suspension(id, _, state)
    local before = cjson.decode(redis.call('HGET', exclusions, id) or '{}').state or 'active'
    if before == state or before == 'deleted' then return end
    local record = redis.call('HGET', records, id)
    local account = (record and cjson.decode(record) or site_of(id)).account
    publish(id, type(account) == 'string' and account or '', state)
end

function project.removal(id, _, account, ...)
    local recorded, others = drop_record(id)
    others = others or {}
    others[#others + 1] = recorded
    local joined = site_of(id).account
    if type(joined) == 'string' then others[#others + 1] = joined end
    for _, key in ipairs({account, ...}) do others[#others + 1] = key end
    for _, key in ipairs(others) do release(key, id) end
    bar(id, account, others)
end
