-- Claims a post for one attempt, and returns ""; or returns the letter of its stored state (`dedup.py`).
-- ARGV: its signature, the lifetime of the claim in milliseconds, the attempt
local held = redis.call('GET', KEYS[1])
local mine = 'b' .. ARGV[3]
if held and held ~= mine and (string.sub(held, 1, 1) ~= 'r' or held == 'r' .. ARGV[1]) then
  return string.sub(held, 1, 1)
end
redis.call('SET', KEYS[1], mine, 'PX', ARGV[2])
return ''
