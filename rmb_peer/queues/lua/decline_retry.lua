-- Replaces a member of the retry set by the operator's error.
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/free_key.lua
despite_full()
local rank = redis.call('ZRANK', KEYS[1], ARGV[1])
if not rank then return 0 end
redis.call('LPUSH', KEYS[2], ARGV[2]) -- first, so that an error removes nothing
local owed = ARGV[3] and free_key(ARGV[3], ARGV[4], ARGV[1]:sub(ARGV[5] + 1))
if owed then redis.call('HSET', owed, 'untaken', 1) end
return redis.call('ZREMRANGEBYRANK', KEYS[1], rank, rank) -- ZREM would write the payload to the disk again
