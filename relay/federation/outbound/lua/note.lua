-- Sets fields in the state hash of an outbox.
-- KEYS: state
-- ARGV: TTL of the key in seconds; then fields and values, where an empty value deletes the field
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
for i = 2, #ARGV, 2 do
  if ARGV[i + 1] == '' then
    redis.call('HDEL', KEYS[1], ARGV[i])
  else
    redis.call('HSET', KEYS[1], ARGV[i], ARGV[i + 1])
  end
end
redis.call('EXPIRE', KEYS[1], ARGV[1])
