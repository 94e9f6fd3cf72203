-- Writes a checkpoint chunk to a staging key, and counts it if it is the next one.
-- KEYS: the count of chunks written, the staging key
-- ARGV: TTL of both keys, the chunk's index from 0, the command, its arguments
redis.call(ARGV[3], KEYS[2], unpack(ARGV, 4))
redis.call('EXPIRE', KEYS[2], ARGV[1])
if (redis.call('GET', KEYS[1]) or '0') == ARGV[2] then redis.call('INCR', KEYS[1]) end
if ARGV[2] == '0' then redis.call('EXPIRE', KEYS[1], ARGV[1] - 1) end
