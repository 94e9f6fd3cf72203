-- Notes that a key's earlier generations have reached no worker, unless the generation has expired or data was lost.
-- KEYS: generations, those notes, the mark of a loss
-- ARGV: the generation's field, its suffix
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
if redis.call("EXISTS", KEYS[3]) == 1 then return end
if redis.call("HEXISTS", KEYS[1], ARGV[1]) == 1 then redis.call("HSET", KEYS[2], ARGV[1], ARGV[2]) end
