-- Replaces the global totals if they are unchanged since they were read (compare-and-set).
-- KEYS: totals
-- ARGV: old count and bytes, new count and bytes
-- Returns: 1 if they were replaced, else 0
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local now = redis.call('HMGET', KEYS[1], 'n', 'b')
if (now[1] or '0') ~= ARGV[1] or (now[2] or '0') ~= ARGV[2] then return 0 end
redis.call('HSET', KEYS[1], 'n', ARGV[3], 'b', ARGV[4])
return 1
