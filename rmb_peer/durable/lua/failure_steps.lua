-- Calls the function of `failures.lua` that its first argument names. Its one key may be any.
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/failures.lua
despite_full()
return failures[ARGV[1]](unpack(ARGV, 2)) or 0
