-- Runs the function `rule`, which stands before this text, and moves the position of the copy: both or neither.
-- KEYS: the position, the feed, then those of the rule
-- ARGV: the feed and the number that the caller expects, the number afterwards and its checksum, then those of the rule
-- Returns: what the rule returns; an error if the copy is somewhere else
if redis.call('GET', KEYS[2]) ~= ARGV[1] or redis.call('HGET', KEYS[1], 'number') ~= ARGV[2] then
    return redis.error_reply('ELSEWHERE the copy of the registry has moved')
end
local result = rule({unpack(KEYS, 3)}, {unpack(ARGV, 5)})
redis.call('HSET', KEYS[1], 'number', ARGV[3])
if ARGV[3] ~= ARGV[2] then redis.call('HSET', KEYS[1], 'checksum', ARGV[4]) end
return result
