-- Sets a field of a hash, without a write to the disk if that is possible.
--@include lib/file_state.lua
write(not file_state(), 'HSET', KEYS[1], ARGV[1], ARGV[2])
