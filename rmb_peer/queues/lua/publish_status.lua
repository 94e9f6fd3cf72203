-- Stores the live status. It is saved only if the file has grown (`database/rollbacks.py`).
-- ARGV: the status, where the file ended after the last call
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include rmb_peer/store/lua/lib/file_state.lua
despite_full()
local found, is_saved = redis.call('MGET', KEYS[1])[1], file_end() ~= ARGV[2]
write(is_saved, 'SET', KEYS[1], ARGV[1])
return {found, is_saved, is_saved and may_have_restarted(ARGV[2])}
