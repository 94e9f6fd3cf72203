-- Takes one credit from a list whose entries wait. With the last, the list loses its newest entries beyond the limit.
-- KEYS: any key, for `despite_full`
-- ARGV: list length limit, list, key of its delivery positions, the entry that tells of dropped ones
-- Returns: the number of dropped entries, and of those that stay beyond the limit for a reader
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/topic_reader.lua
despite_full()
local entries_max, list, given, notice = tonumber(ARGV[1]), ARGV[2], ARGV[3], ARGV[4]
local length = redis.pcall("LLEN", list)
if type(length) == "table" or length == 0 then return { 0, 0 } end
local credit = reader_credit(given, length)
if credit == 0 then return { 0, 0 } end
local excess = math.max(0, length - entries_max)
if credit > 1 or excess == 0 then
  note_reader(given, length, credit - 1)
  return { 0, excess }
end
redis.call("LTRIM", list, excess, -1)
note_reader(given, redis.call("LPUSH", list, notice), 0)
return { excess, 0 }
