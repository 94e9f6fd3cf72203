-- Pushes a query for the gateway.
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
redis.call("LPUSH", KEYS[1], ARGV[1])
