-- Counts a change, and records which twins it concerns.
-- KEYS: the counter of changes, the log
-- ARGV: the twins, separated by spaces; the number of changes to keep
local number = redis.call('INCR', KEYS[1])
redis.call('ZREMRANGEBYSCORE', KEYS[2], number, '+inf') -- the counter was lost
redis.call('ZREMRANGEBYSCORE', KEYS[2], '-inf', number - ARGV[2])
redis.call('ZADD', KEYS[2], number, string.format('%d %s', number, ARGV[1]))
