-- Returns members and scores of a sorted set, after a given member. If that has left, those with its score come again.
local score, member, count = unpack(ARGV)
local is_there = tonumber(redis.call("ZSCORE", KEYS[1], member) or "") == tonumber(score)
local first = is_there and redis.call("ZRANK", KEYS[1], member) + 1 or redis.call("ZCOUNT", KEYS[1], "-inf", "(" .. score)
return redis.call("ZRANGE", KEYS[1], first, first + count - 1, "WITHSCORES")
