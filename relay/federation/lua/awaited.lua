-- Records a request whose response may arrive without a relay signature, or extends its record.
-- KEYS: sorted set of request digests, scored by expiry
-- ARGV: current time and the new expiry (Unix seconds), the digest, maximum number of requests, seconds for which an
--   expired record is kept, 1 if only an existing record may be extended
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', '(' .. (ARGV[1] - ARGV[5]))
if ARGV[6] == '1' and not redis.call('ZSCORE', KEYS[1], ARGV[3]) then return end
redis.call('ZADD', KEYS[1], 'GT', ARGV[2], ARGV[3])
redis.call('ZREMRANGEBYRANK', KEYS[1], 0, -1 - tonumber(ARGV[4]))
redis.call('EXPIREAT', KEYS[1], 1 + ARGV[5] + redis.call('ZREVRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2])
