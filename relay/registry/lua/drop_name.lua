-- Takes a name from a twin, if it has that name.
-- KEYS: as in deletion.lua
-- ARGV: id, name
--@include lib/deletion.lua
if redis.call('HGET', names, ARGV[2]) == ARGV[1] then drop_name(ARGV[1]) end
