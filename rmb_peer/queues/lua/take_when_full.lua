-- Leases the oldest request while Redis is full, unless responses are piling up: they may be larger than the requests.
-- KEYS: a service's list, lease list, the gateway's list of responses
-- Returns: the request, or nil
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local RESPONSES_MAX = 16
if redis.call("LLEN", KEYS[3]) >= RESPONSES_MAX then return false end
return redis.call("LMOVE", KEYS[1], KEYS[2], "RIGHT", "LEFT")
