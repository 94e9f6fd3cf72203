-- Like LINDEX, but shortens an oversized entry. Needs `shortened.lua`.
-- KEYS: a list
-- ARGV: the index, optionally the size limit of an entry
local entry = redis.pcall("LINDEX", KEYS[1], ARGV[1])
return type(entry) == "string" and shortened(entry, ARGV[2]) or entry
