-- Tells workers that the gateway stops; see `STOPPING` in `keys.py`. Returns 0 if they know already.
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include rmb_peer/store/lua/lib/file_state.lua
despite_full()
if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end
write(false, 'SET', KEYS[1], 1, 'EX', values.STOPPING_S) -- unsaved, so that it does not outlive this Redis
return 1
