-- Replaces the registry with a staged checkpoint, provided that Redis has lost none of its chunks.
-- KEYS: the count of chunks written, then per registry key: its name and its staging name
-- ARGV: the number of chunks
if (redis.call('GET', KEYS[1]) or '0') ~= ARGV[1] then error('ELSEWHERE pieces of the checkpoint are lost') end
redis.call('DEL', KEYS[1])
for i = 2, #KEYS, 2 do
    redis.call('UNLINK', KEYS[i])
    if redis.call('EXISTS', KEYS[i + 1]) == 1 then
        redis.call('RENAME', KEYS[i + 1], KEYS[i])
        redis.call('PERSIST', KEYS[i])
    end
end
