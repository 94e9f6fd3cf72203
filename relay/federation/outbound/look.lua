-- Tells what is known about an outbox; renews its lease, or takes it where something waits and nobody has it.
-- KEYS: stream, state, lease
-- ARGV: process, milliseconds of the lease (0: only look)
-- Returns: count, owner, id of the oldest entry, fields of the state
local count = redis.call('XLEN', KEYS[1])
local owner = redis.call('GET', KEYS[3]) or ''
if tonumber(ARGV[2]) > 0 and (owner == ARGV[1] or (owner == '' and count > 0)) then
  redis.call('SET', KEYS[3], ARGV[1], 'PX', ARGV[2])
  owner = ARGV[1]
elseif tonumber(ARGV[2]) > 0 and owner ~= '' and redis.call('PTTL', KEYS[3]) > ARGV[2] + 60000 then
  redis.call('PEXPIRE', KEYS[3], ARGV[2] + 60000) -- the store's clock was set back, and the owner may be gone
end
local oldest = ''
if count > 0 then oldest = redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 1)[1][1] end
return {count, owner, oldest, redis.call('HMGET', KEYS[2], 'bytes', 'health', 'paused', 'retry', 'drain')}
