-- Records a request whose response may arrive without a relay signature.
-- KEYS: sorted set of request digests, scored by expiry
-- ARGV: current time and the request's expiry (Unix seconds), its digest, maximum number of requests
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', '(' .. ARGV[1])
redis.call('ZADD', KEYS[1], ARGV[2], ARGV[3])
redis.call('ZREMRANGEBYRANK', KEYS[1], 0, -1 - tonumber(ARGV[4]))
redis.call('EXPIREAT', KEYS[1], 1 + tonumber(redis.call('ZREVRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2]))
