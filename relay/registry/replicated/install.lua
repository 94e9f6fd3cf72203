-- Replaces the registry by a checkpoint that was written beside it, if the store has lost no piece of that.
-- KEYS: the count of pieces written, then for each key of the registry: its name, and its name beside
-- ARGV: how many pieces there are
if (redis.call('GET', KEYS[1]) or '0') ~= ARGV[1] then error('ELSEWHERE pieces of the checkpoint are lost') end
redis.call('DEL', KEYS[1])
for i = 2, #KEYS, 2 do
    redis.call('UNLINK', KEYS[i])
    if redis.call('EXISTS', KEYS[i + 1]) == 1 then
        redis.call('RENAME', KEYS[i + 1], KEYS[i])
        redis.call('PERSIST', KEYS[i])
    end
end
