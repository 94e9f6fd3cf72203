-- `note_late` for a slot of the SDK.
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/note_late.lua
despite_full()
pcall(note_late, KEYS[1], ARGV[1])
return 1
