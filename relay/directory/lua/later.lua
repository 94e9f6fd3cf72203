-- Notes a later signing key, which stops all merges until the directory is reset.
-- KEYS: as in merging.lua
-- ARGV: the key's generation, as in merging.lua; the recovery key; entries that the key has signed, as a JSON list
--@include lib/projection.lua
local state, generation, recovery, listed = KEYS[19], unpack(ARGV)
local present, later, pinned = unpack(redis.call('HMGET', state, 'generation', 'later', 'recovery'))
if (pinned or recovery) ~= recovery or not is_after(generation, present or '') then return end
if later and is_after(later:sub(1, #generation), generation) then return end
redis.call('HSET', state, 'recovery', recovery, 'later', generation .. ' ' .. listed)
redis.call('HINCRBY', state, 'merges', 1)
