-- Stores or deletes the state of a stream from a local service, and replaces the entry of its credit list.
-- KEYS: states of sent streams, their commands
-- ARGV: expiry of a credit list, then: stream id, state or "" to delete it, credit list, entry or "" for none,
--   command or "" if it is unknown
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local expiry_s, id, state, list, entry, command = unpack(ARGV)
if state == "" then redis.call("HDEL", KEYS[1], id) else redis.call("HSET", KEYS[1], id, state) end
if command == "" then redis.call("HDEL", KEYS[2], id) else redis.call("HSET", KEYS[2], id, command) end
redis.call("DEL", list)
if entry ~= "" then
  redis.call("LPUSH", list, entry)
  redis.call("EXPIRE", list, expiry_s)
end
