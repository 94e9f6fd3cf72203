-- Reads one page of a queue, and finds the messages that may have a key. It reads no payload: a record begins with the
-- size of its message, and the key is near that message's end.
-- Returns: nothing at the end of the queue; else the page's last score, then {id, score} for each candidate
local queue, message_prefix, after, field = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local PAGE, END_BYTES = 256, 300
local page = redis.call("ZRANGE", queue, "(" .. after, "+inf", "BYSCORE", "LIMIT", 0, PAGE, "WITHSCORES")
local found = { page[#page] }
for i = 1, #page, 2 do
  local name, size = message_prefix .. page[i], 0
  local varint = string.match(redis.call("GETRANGE", name, 1, 5), "^[\128-\255]*[\1-\127]") or ""
  for at = #varint, 1, -1 do size = size * 128 + varint:byte(at) % 128 end
  local ending = redis.call("GETRANGE", name, math.max(0, size - END_BYTES), size + #varint)
  if string.find(ending, field, 1, true) then found[#found + 1] = { page[i], page[i + 1] } end
end
return found
