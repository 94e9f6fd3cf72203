-- Adds a member to a set, or removes it.
-- ARGV: SADD or SREM, the member
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
redis.call(ARGV[1], KEYS[1], ARGV[2])
