-- Runs commands while Redis is full, and returns their replies.
-- ARGV: for each command, its number of words and its words
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local replies, at, PIECE = {}, 1, 7000 -- the limit of unpack; longer commands are a name, a key and items or pairs
while at <= #ARGV do
  local last, reply = at + ARGV[at], nil
  for first = at + 3, math.max(last, at + 3), PIECE do
    reply = redis.call(ARGV[at + 1], ARGV[at + 2], unpack(ARGV, first, math.min(last, first + PIECE - 1)))
  end
  replies[#replies + 1], at = reply, last + 1
end
return replies
