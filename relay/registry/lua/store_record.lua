-- Stores a signed record if the id belongs to its account and its version is greater than the stored one.
-- An account without an id may reclaim a free id, because this registry may have lost its data.
-- KEYS: accounts, claims, records, ids, changes, number of the last change, last id, other keys; deleted keys, unless
--   the registry is replicated
-- ARGV: id, account, version, the record as JSON, the maximum number of accounts if the account may reclaim this id
--   (else 0), its former accounts, and its working keys, each followed by a space; in a named network, the account
--   with which the site joined
-- Returns: `created`, `updated`, `old`, `deleted` or `not yours`; then the stored version, the deleted twin's id, or 0
local accounts, claims, records, ids, changes, last_change, last_id, keys, deleted = unpack(KEYS)
local id, account, version, record, accounts_max = ARGV[1], ARGV[2], ARGV[3], ARGV[4], tonumber(ARGV[5])
local roots, working_keys = ARGV[6], ARGV[7]
local KEYS_KEPT = 32

-- Revoked keys stay indexed for a while, so that a gateway with one gets an error and does not become a new twin.
local function index_keys()
    local kept, seen = {}, {}
    for key in (working_keys .. roots):gmatch('%x+') do redis.call('HSET', keys, key, id) end
    for key in (working_keys .. roots .. (redis.call('HGET', keys, id) or '')):gmatch('%x+') do
        if not seen[key] and redis.call('HGET', keys, key) == id then
            seen[key] = true
            if #kept < KEYS_KEPT then kept[#kept + 1] = key else redis.call('HDEL', keys, key) end
        end
    end
    redis.call('HSET', keys, id, table.concat(kept, ' '))
end

local function may_return()
    if tonumber(id) > accounts_max or redis.call('HLEN', accounts) >= accounts_max then return false end
    if redis.call('HEXISTS', accounts, account) == 1 or redis.call('HEXISTS', records, id) == 1 then return false end
    if tonumber(id) > tonumber(redis.call('GET', last_id) or '0') then return true end
    local waiting = redis.call('ZRANGE', claims, 0, 1000)
    if #waiting > 1000 then return false end
    for _, other in ipairs(waiting) do
        if redis.call('HGET', accounts, other) == id then return false end
    end
    return true
end

local current = redis.call('HGET', records, id)
if deleted then
    if redis.call('HEXISTS', deleted, id) == 1 then return {'deleted', tonumber(id)} end
    for key in (account .. ' ' .. roots .. working_keys):gmatch('%x+') do
        local owner = redis.call('HGET', deleted, key)
        -- A key that this twin has already stays usable, because the deleted twin may have listed it falsely.
        if owner and not (current and current:find(key, 1, true)) then return {'deleted', tonumber(owner)} end
    end
end
current = current and cjson.decode(current)
local owned = redis.call('HGET', accounts, account)
local former = current and current.account or ARGV[8]
local takes_over = former and not owned and roots:find(former, 1, true)
if owned ~= id and not takes_over and not may_return() then return {'not yours', 0} end
if current and tonumber(version) <= current.version then return {'old', current.version} end
if takes_over and redis.call('HGET', accounts, former) == id then redis.call('HDEL', accounts, former) end
redis.call('HSET', accounts, account, id)
if working_keys .. roots ~= '' then index_keys() end
redis.call('HSET', records, id, record)
redis.call('ZADD', ids, id, id)
redis.call('ZADD', changes, redis.call('INCR', last_change), id)
redis.call('ZREM', claims, account)
return {current and 'updated' or 'created', 0}
