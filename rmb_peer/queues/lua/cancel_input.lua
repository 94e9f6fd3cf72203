-- Reads a bounded part of an input list, or removes a cancelled request from it and pushes its errors.
-- ARGV: expiry of an unread error, the list, then either
--   "read", number of unread entries (-1 for all), entry limit, byte limit, optionally the size limit of an entry;
--     returns the new number and the entries
--   or "remove", the request, its reply list, an error for each destination; returns 1, or 0 if it has left
--@include lib/shortened.lua
local list = ARGV[2]
if ARGV[3] == "remove" then
  if redis.call("LREM", list, 1, ARGV[4]) == 0 then return 0 end
  for i = 6, #ARGV do -- the push fails if the caller has gone
    if redis.pcall("LPUSH", ARGV[5], ARGV[i]) == 1 then redis.call("EXPIRE", ARGV[5], ARGV[1]) end
  end
  return 1
end
-- Reads from new to old, but counts from the oldest entry. LPUSH then shifts nothing, and dequeuing only repeats entries.
local entries, unread, bytes_left = {}, tonumber(ARGV[4]), tonumber(ARGV[6])
local length = redis.pcall("LLEN", list)
if type(length) ~= "number" then return { 0, {} } end -- applications can write the key
if unread < 0 or unread > length then unread = length end
while unread > 0 and #entries < tonumber(ARGV[5]) and bytes_left > 0 do
  local entry = redis.call("LINDEX", list, length - unread)
  entries[#entries + 1], bytes_left, unread = shortened(entry, ARGV[7]), bytes_left - #entry, unread - 1
end
return { unread, entries }
