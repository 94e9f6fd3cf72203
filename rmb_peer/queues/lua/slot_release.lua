-- Frees a slot of the SDK whose late or cancelled handler has ended.
-- KEYS: lease list
-- ARGV: the request
--@include lib/attempts.lua
if redis.call("LREM", KEYS[1], 1, ARGV[1]) == 1 then redis.call("DEL", tries_key(ARGV[1])) end
redis.pcall("HDEL", keys.UNENDED, KEYS[1])
return 1
