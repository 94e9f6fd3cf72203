-- Pushes one part of a streamed response, if the worker still holds the request's lease.
-- KEYS: lease list, reply list
-- ARGV: the part
-- Returns: 1, or 0 if the request was requeued or cancelled
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
if redis.call("EXISTS", KEYS[1]) == 0 then return 0 end
redis.call("LPUSH", KEYS[2], ARGV[1])
return 1
