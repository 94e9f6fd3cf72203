-- Pushes the response to a query, unless too many are unread.
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
if redis.call("TYPE", KEYS[1]).ok == "none" then
  redis.call("LPUSH", KEYS[1], ARGV[1])
  redis.call("EXPIRE", KEYS[1], values.UNREAD_S)
elseif (tonumber(redis.pcall("LLEN", KEYS[1])) or values.UNREAD_MAX) < values.UNREAD_MAX then
  redis.call("LPUSH", KEYS[1], ARGV[1])
end
