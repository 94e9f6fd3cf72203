-- Starts an empty replica of a cluster's registry; idempotent. Existing keys are renamed to their backup names, unless
-- a backup already exists.
-- KEYS: the position, the feed, then per registry key: its name and its backup name; the accounts first
-- ARGV: the feed
if redis.call('GET', KEYS[2]) == ARGV[1] and redis.call('HEXISTS', KEYS[1], 'number') == 1 then return end
local keep = redis.call('EXISTS', KEYS[4]) == 0
redis.call('HSET', KEYS[1], 'number', 0, 'whole', 0)
redis.call('SET', KEYS[2], ARGV[1])
for i = 3, #KEYS, 2 do
    if keep and redis.call('EXISTS', KEYS[i]) == 1 then redis.call('RENAME', KEYS[i], KEYS[i + 1]) end
    redis.call('UNLINK', KEYS[i])
end
