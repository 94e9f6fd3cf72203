-- Reads a bounded part of the due members of the retry set. It touches no member that is not due.
-- KEYS: retry set
-- ARGV: entry limit, byte limit, Unix time, index to start at, SHA-1 of the member before that index
-- Returns: the members; none if that member has moved, since one could then be passed over and lose its turn
local bytes_left, first, found = tonumber(ARGV[2]), tonumber(ARGV[4]), {}
if first > 0 and redis.sha1hex(redis.call("ZRANGE", KEYS[1], first - 1, first - 1)[1] or "") ~= ARGV[5] then return found end
for at = first, math.min(first + ARGV[1], redis.call("ZCOUNT", KEYS[1], "-inf", ARGV[3])) - 1 do
  found[#found + 1] = redis.call("ZRANGE", KEYS[1], at, at)[1]
  bytes_left = bytes_left - #found[#found]
  if bytes_left <= 0 then break end
end
return found
