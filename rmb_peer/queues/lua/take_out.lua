-- Replaces a request by an error for its caller.
-- KEYS: its list or the retry set, the reply list
-- ARGV: the value as it is stored there, the error, the ending or "" to note none
-- Returns: 1, or 0 if it has left
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/waiting.lua
despite_full()
if not redis.call(KEYS[1] == keys.LATER and "ZRANK" or "LPOS", KEYS[1], ARGV[1]) then return 0 end
redis.call("LPUSH", KEYS[2], ARGV[2]) -- first, so that an error removes nothing
take_out(KEYS[1], ARGV[1], ARGV[3] ~= "" and ARGV[3])
return 1
