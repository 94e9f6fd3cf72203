-- Changes the pool of provisional ids.
-- KEYS: accounts, records
-- ARGV: 'add', account, id, network of the client, size of the pool
--       'record', account, id, the record as JSON
--       'drop', account, id
-- Returns: for 'add' the account's id, and the id that was evicted for it or 0; else 1 if the account has this id, or 0
local accounts, records = unpack(KEYS)
local action, account, id = unpack(ARGV)
local owned = (redis.call('HGET', accounts, account) or ''):match('^%d+')

-- Evicts the oldest id of the network that holds the most, so that a flood displaces its own ids first.
local function evict()
    local all, held, entries = redis.call('HGETALL', accounts), {}, {}
    for at = 1, #all, 2 do
        local other, network = all[at + 1]:match('^(%d+) (.*)')
        held[network] = (held[network] or 0) + 1
        entries[#entries + 1] = {account = all[at], id = other, network = network}
    end
    local victim = entries[1]
    for _, entry in ipairs(entries) do
        local more = held[entry.network] - held[victim.network]
        if more > 0 or (more == 0 and tonumber(entry.id) < tonumber(victim.id)) then victim = entry end
    end
    redis.call('HDEL', accounts, victim.account)
    redis.call('HDEL', records, victim.id)
    return tonumber(victim.id)
end

if action == 'add' then
    if owned then return {tonumber(owned), 0} end
    local evicted = redis.call('HLEN', accounts) >= tonumber(ARGV[5]) and evict() or 0
    redis.call('HSET', accounts, account, id .. ' ' .. ARGV[4])
    return {tonumber(id), evicted}
end
if owned ~= id then return 0 end
if action == 'record' then
    redis.call('HSET', records, id, ARGV[4])
else
    redis.call('HDEL', accounts, account)
    redis.call('HDEL', records, id)
end
return 1
