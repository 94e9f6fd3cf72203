-- Returns the state of an outbox. Renews its lease, or acquires it if it is free and the outbox is not empty.
-- KEYS: stream, state, lease
-- ARGV: process, lease TTL in milliseconds (0: read only)
-- Returns: length, lease owner, id of the oldest entry, state fields
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local count = redis.call('XLEN', KEYS[1])
local owner = redis.call('GET', KEYS[3]) or ''
if tonumber(ARGV[2]) > 0 and (owner == ARGV[1] or (owner == '' and count > 0)) then
  redis.call('SET', KEYS[3], ARGV[1], 'PX', ARGV[2])
  owner = ARGV[1]
elseif tonumber(ARGV[2]) > 0 and owner ~= '' and redis.call('PTTL', KEYS[3]) > ARGV[2] + 60000 then
  redis.call('PEXPIRE', KEYS[3], ARGV[2] + 60000) -- Redis's clock was set back, and the owner may be dead
end
local oldest = ''
if count > 0 then oldest = redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 1)[1][1] end
return {count, owner, oldest, redis.call('HMGET', KEYS[2], 'bytes', 'health', 'paused', 'retry', 'drain')}
