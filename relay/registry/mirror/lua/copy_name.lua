-- Sets or removes a twin's name in a copy. The registry has decided, so another holder loses the name.
-- KEYS: names, records, changes, number of the last change
-- ARGV: id; the name and the signed name as JSON, if the twin has one
local names, records, changes, last_change = unpack(KEYS)
local id, name, signed = unpack(ARGV)
if redis.call('HEXISTS', records, id) == 0 then return end
local before = redis.call('HGET', names, id)
if before then redis.call('HDEL', names, id, cjson.decode(before).name) end
if name then
    local holder = redis.call('HGET', names, name)
    if holder then redis.call('HDEL', names, holder) end
    redis.call('HSET', names, name, id, id, signed)
end
redis.call('ZADD', changes, redis.call('INCR', last_change), id)
