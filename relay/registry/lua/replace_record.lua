-- Replaces a record by one of the same version, unless it has changed since it was read.
-- KEYS: records, changes, number of the last change, prekey marks
-- ARGV: id, the record as it was read, the new one
local records, changes, last_change, marks = unpack(KEYS)
local id, expected, record = unpack(ARGV)
if redis.call('HGET', records, id) ~= expected then return end
redis.call('HSET', records, id, record)
local before, number = cjson.decode(expected), redis.call('INCR', last_change)
local version = string.format('%.0f ', before.version)
if before.version > 1 then
    if not before.prekey then
        redis.call('HSET', marks, id, version .. string.format('%.0f', number))
    elseif (redis.call('HGET', marks, id) or ''):sub(1, #version) ~= version then
        redis.call('HSET', marks, id, version .. (redis.call('ZSCORE', changes, id) or number))
    end
end
redis.call('ZADD', changes, number, id)
