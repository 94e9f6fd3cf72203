-- Like LINDEX, but shortens an oversized entry.
-- KEYS: a list
-- ARGV: the index, optionally the size limit of an entry
--@include lib/shortened.lua
local entry = redis.pcall("LINDEX", KEYS[1], ARGV[1])
return type(entry) == "string" and shortened(entry, ARGV[2]) or entry
