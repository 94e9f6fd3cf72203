-- Deletes the oldest dead letters after a point in time, never the newest one. One call does a bounded amount of work.
-- KEYS: dead letters
-- ARGV: first Unix millisecond that may be deleted, bytes to free
-- Returns: how many were deleted
local LETTERS_MAX, BYTES_MAX = 100, 16 * 1024 * 1024
local excess, deleted = math.min(tonumber(ARGV[2]), BYTES_MAX), 0
while excess > 0 and deleted < LETTERS_MAX do
  local letters = redis.call("XRANGE", KEYS[1], ARGV[1], "+", "COUNT", 2)
  if #letters < 2 then break end
  for _, text in ipairs(letters[1][2]) do excess = excess - #text end
  deleted = deleted + redis.call("XDEL", KEYS[1], letters[1][1])
end
return deleted
