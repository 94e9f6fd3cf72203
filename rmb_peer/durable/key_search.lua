-- Reads one page of a queue, and finds the messages that may have a wanted key. It reads no payload: a record begins with the
-- size of its message, and the key is near that message's end.
-- ARGV: the prefix of the records, the score to start after, then for each key: its size as protobuf writes it, the key
-- Returns: nothing at the end of the queue; else the page's last score, then {key, id, score} for each candidate
local queue, message_prefix, after = KEYS[1], ARGV[1], ARGV[2]
local wanted, sizes = {}, {}
for i = 3, #ARGV, 2 do wanted[ARGV[i + 1]], sizes[ARGV[i]] = true, #ARGV[i + 1] end
local PAGE, END_BYTES = 256, 300
local page = redis.call("ZRANGE", queue, "(" .. after, "+inf", "BYSCORE", "LIMIT", 0, PAGE, "WITHSCORES")
local found = { page[#page] }
for i = 1, #page, 2 do
  local name, size = message_prefix .. page[i], 0
  local varint = string.match(redis.call("GETRANGE", name, 1, 5), "^[\128-\255]*[\1-\127]") or ""
  for at = #varint, 1, -1 do size = size * 128 + varint:byte(at) % 128 end
  local ending = redis.call("GETRANGE", name, math.max(0, size - END_BYTES), size + #varint)
  for written, key_size in pairs(sizes) do
    local _, last = ending:find(written, 1, true)
    while last do
      local key = ending:sub(last + 1, last + key_size)
      if wanted[key] then found[#found + 1] = { key, page[i], page[i + 1] } end
      _, last = ending:find(written, last + 1, true)
    end
  end
end
return found
