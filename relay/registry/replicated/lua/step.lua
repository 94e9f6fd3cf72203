-- Atomically runs another script as the function `rule`, and advances the replica's position.
-- KEYS: the position, the feed, then the keys of `rule`
-- ARGV: the expected feed and entry number, the new number and its checksum, then the arguments of `rule`
-- Returns: the result of `rule`; an error if the replica is at another position
local function rule(KEYS, ARGV) -- luacheck: no unused args
--@body
end

if redis.call('GET', KEYS[2]) ~= ARGV[1] or redis.call('HGET', KEYS[1], 'number') ~= ARGV[2] then
    return redis.error_reply('ELSEWHERE the copy of the registry has moved')
end
local result = rule({unpack(KEYS, 3)}, {unpack(ARGV, 5)})
redis.call('HSET', KEYS[1], 'number', ARGV[3])
if ARGV[3] ~= ARGV[2] then redis.call('HSET', KEYS[1], 'checksum', ARGV[4]) end
return result
