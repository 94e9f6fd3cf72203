-- Tells whether a subscriber's list has a reader. The only sign that every reader gives is that the list shrinks.
-- The field "reader" of the list's delivery positions holds its last known length, and its credit: the number of
-- checks (`topic_check.lua`) for which it still counts as read.
local CREDIT_MAX = 10

local function reader_credit(given, length)
  local known_length, credit = string.match(redis.call("HGET", given, "reader") or "", "^(%d+) (%d+)$")
  known_length = tonumber(known_length) or redis.call("EXISTS", given) -- without a stored length, at least one was pushed
  return length < known_length and CREDIT_MAX or tonumber(credit) or 0
end

local function note_reader(given, length, credit)
  local state = length .. " " .. credit
  if redis.call("HGET", given, "reader") ~= state then redis.call("HSET", given, "reader", state) end
end
