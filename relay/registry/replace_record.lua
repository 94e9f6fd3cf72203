-- Replaces a record by one of the same version, unless it has changed since it was read.
-- KEYS: records, changes, number of the last change
-- ARGV: id, the record as it was read, the new one
local records, changes, last_change = unpack(KEYS)
local id, expected, record = unpack(ARGV)
if redis.call('HGET', records, id) ~= expected then return end
redis.call('HSET', records, id, record)
redis.call('ZADD', changes, redis.call('INCR', last_change), id)
