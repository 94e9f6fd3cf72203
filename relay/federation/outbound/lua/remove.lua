-- Removes entries from an outbox.
-- KEYS: stream, state; without a cluster also the global quota hash
-- ARGV: overhead per entry in bytes; then the entry ids
--@include lib/shares.lua
local bytes = 0
for i = 2, #ARGV do
  local found = redis.call('XRANGE', KEYS[1], ARGV[i], ARGV[i])
  if #found > 0 and redis.call('XDEL', KEYS[1], ARGV[i]) == 1 then
    local fields = found[1][2]
    local size = #fields[2] + tonumber(ARGV[1])
    bytes = bytes + size
    for n = 3, #fields, 2 do
      if fields[n] == 's' then charge(KEYS[2], KEYS[3], fields[n + 1], -1, -size) end
    end
  end
end
if redis.call('XLEN', KEYS[1]) == 0 then
  redis.call('HDEL', KEYS[2], 'bytes')
elseif bytes > 0 then
  redis.call('HINCRBY', KEYS[2], 'bytes', -bytes)
end
