-- Marks all ids up to the given one as allocated, and assigns that id to the account if both are free.
-- KEYS: accounts, claims, last id, records
-- ARGV: id, account or '', time
-- Returns: 1 if the id had not been allocated before, else nothing
local accounts, claims, last_id, records = unpack(KEYS)
local id, account, now = unpack(ARGV)
if tonumber(redis.call('GET', last_id) or '0') >= tonumber(id) then return end
redis.call('SET', last_id, id)
if account ~= '' and redis.call('HEXISTS', records, id) == 0 and redis.call('HSETNX', accounts, account, id) == 1 then
    redis.call('ZADD', claims, now, account)
end
return 1
