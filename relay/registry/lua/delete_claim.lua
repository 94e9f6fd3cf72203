-- Deletes a twin that has an id but no record.
-- KEYS: as in exclusion.lua, then claims
-- ARGV: id, account
-- Returns: 1 if the account had this id and no record, else 0
--@include lib/exclusion.lua
local id, account = unpack(ARGV)
if redis.call('HGET', accounts, account) ~= id or redis.call('HEXISTS', records, id) == 1 then return 0 end
redis.call('HSET', deleted, account, id, id, account)
redis.call('HDEL', accounts, account)
redis.call('ZREM', KEYS[8], account)
publish(id, account, 'deleted')
return 1
