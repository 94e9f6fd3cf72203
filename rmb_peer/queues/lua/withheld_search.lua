-- Describes the dead letters that `departed.lua` has noted a sender for. It is bounded.
-- KEYS: dead letters
-- ARGV: entry limit, byte limit, the id after which to start
-- Returns: the last id that was read, then the fields of each `Letter` in `withheld.py`
--@include lib/expiry.lua
local found, bytes_left = { ARGV[3] }, tonumber(ARGV[2])
for _ = 1, tonumber(ARGV[1]) do
  local row, letter = redis.call("XRANGE", KEYS[1], "(" .. found[1], "+", "COUNT", 1)[1], {}
  if not row or bytes_left <= 0 then break end
  for at = 1, #row[2], 2 do letter[row[2][at]] = row[2][at + 1] end
  found[1], bytes_left = row[1], bytes_left - #(letter.raw or "")
  local one = read_expiry(letter.raw or "")
  if one and (letter.sender or "") ~= "" and one.ends < math.huge then
    -- A stream has ended with the departure.
    local is_plain = letter.group ~= "durable"
    if one.is_durable or (is_plain and not letter.raw:find(',"stream":true,"credit":{"list":', 1, true)) then
      local order = string.format("%012.0f%s", one.began, letter.order)
      found[#found + 1] = { order, row[1], letter.sender, one.source, one.uid, one.command, one.ends, one.is_durable and 1 or 0 }
    end
  end
end
return found
