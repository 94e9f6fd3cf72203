-- Renews the heartbeat of one relay process, and returns those that are alive (`members.py`).
--@include rmb_peer/store/lua/lib/file_state.lua
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local until_ms = redis.call('ZSCORE', KEYS[1], ARGV[1])
local is_saved = ARGV[3] == '1' or until_ms ~= ARGV[6] or tonumber(until_ms) <= now
  or redis.call('ZCARD', KEYS[1]) > 1 or file_end() ~= ARGV[8]
-- After a restart, the last saved heartbeat stands for the later ones.
if until_ms ~= ARGV[6] and until_ms == ARGV[7] and may_have_restarted(ARGV[8]) then until_ms = ARGV[6] end
local lived = 0
if until_ms and tonumber(until_ms) > now then lived = 1 end
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
redis.call('ZREMRANGEBYSCORE', KEYS[1], now + ARGV[2] + 900000, '+inf') -- from before the clock was set back
write(is_saved, 'ZADD', KEYS[1], now + ARGV[2], ARGV[1])
if ARGV[3] == '1' then
  redis.call('INCR', KEYS[2])
  redis.call('PUBLISH', ARGV[4], ARGV[1])
end
local joins = tonumber(redis.call('GET', KEYS[2]) or '0')
if joins < tonumber(ARGV[5]) then redis.call('SET', KEYS[2], ARGV[5] + 1) end -- it must not repeat
return {lived, joins, redis.call('ZRANGE', KEYS[1], 0, -1), tonumber(until_ms or '0'), now + ARGV[2], is_saved}
