-- Describes the dead letters of this site's own durable messages that have a key. One call reads a bounded part.
-- Returns: the last id that was read, then the key and the fields of `KeyedLetter` for each
local DEAD, after = KEYS[1], ARGV[1]
local found, bytes_left = { after }, 1024 * 1024

-- Raises an error for a letter with several sites or without a key; applications can write any.
local function describe(id, letter)
  local request = cjson.decode(letter.raw)
  assert(#request.dst == 1)
  local key, checks_key = request.key or request.former_key, request.key and "1" or ""
  return { key .. "", id, letter.uid or "", request.dst[1] .. "", request.cmd .. "", letter.ending or "", checks_key }
end

for _ = 1, 250 do
  local row, letter = redis.call("XRANGE", DEAD, "(" .. found[1], "+", "COUNT", 1)[1], {}
  if not row or bytes_left <= 0 then break end
  for at = 1, #row[2], 2 do letter[row[2][at]] = row[2][at + 1] end
  found[1], bytes_left = row[1], bytes_left - #(letter.raw or "")
  if letter.kind == "request" and letter.group == "durable" then
    local is_keyed, fields = pcall(describe, row[1], letter)
    if is_keyed then found[#found + 1] = fields end
  end
end
return found
