-- Gives back all requests of a lease list but the oldest, and returns that.
-- KEYS: lease list, queue. A Redis user without LMOVE keeps the newer requests too, and runs them next.
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
for _ = 2, redis.call("LLEN", KEYS[1]) do redis.pcall("LMOVE", KEYS[1], KEYS[2], "LEFT", "RIGHT") end
return redis.call("LINDEX", KEYS[1], -1)
