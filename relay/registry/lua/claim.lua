-- Returns an account's twin id, allocating one if it has none.
-- KEYS: accounts, claims, last id, records; deleted keys, unless the registry is replicated
-- ARGV: account, time, time before which claims without a record expire, maximum claims to expire per call, maximum
--   number of accounts, largest id
-- Returns: the id, or 0 if the registry is full; 1 if the id is new, -1 if it is a deleted twin's, else 0
local accounts, claims, last_id, records, deleted = unpack(KEYS)
local account, now, forget_before = ARGV[1], ARGV[2], ARGV[3]
local id = redis.call('HGET', accounts, account)
if id then
    redis.pcall('ZADD', claims, 'XX', now, account) -- a full Redis must not lock a known account out
    return {tonumber(id), 0}
end
id = deleted and redis.call('HGET', deleted, account)
if id then return {tonumber(id), -1} end
local late = redis.call('ZRANGEBYSCORE', claims, '-inf', '(' .. forget_before, 'LIMIT', 0, tonumber(ARGV[4]))
for _, other in ipairs(late) do
    redis.call('HDEL', accounts, other)
    redis.call('ZREM', claims, other)
end
if redis.call('HLEN', accounts) >= tonumber(ARGV[5]) then return {0, 0} end
if tonumber(redis.call('GET', last_id) or '0') >= tonumber(ARGV[6]) then return {0, 0} end
repeat
    id = redis.call('INCR', last_id)
    -- Skip ids that twins reclaimed after a data loss.
until redis.call('HEXISTS', records, id) == 0 and not (deleted and redis.call('HEXISTS', deleted, id) == 1)
redis.call('HSET', accounts, account, id)
redis.call('ZADD', claims, now, account)
return {id, 1}
