-- Marks the ids up to one as given, and gives that one to an account if neither belongs to somebody else.
-- KEYS: accounts, claims, last id, records
-- ARGV: id, account or '', time
-- Returns: 1 if the id had not been given before, else nothing
local accounts, claims, last_id, records = unpack(KEYS)
local id, account, now = unpack(ARGV)
if tonumber(redis.call('GET', last_id) or '0') >= tonumber(id) then return end
redis.call('SET', last_id, id)
if account ~= '' and redis.call('HEXISTS', records, id) == 0 and redis.call('HSETNX', accounts, account, id) == 1 then
    redis.call('ZADD', claims, now, account)
end
return 1
