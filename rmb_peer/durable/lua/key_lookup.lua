-- Reads the names of some records: those in one page of a sorted set whose end contains one of the given texts.
-- The key and the `ref` follow the payload, which is skipped.
-- ARGV: the prefix of the records, the cursor, then the texts
-- Returns: the next cursor, then for each such record {member, uid, key, ref}
local PAGE, TAIL_START, READ_BYTES = 500, "-4096", 512
local MESSAGE_TAG, REFERENCE_TAG, WITH_SIZE = 1 * 8 + 2, 4 * 8 + 2, 2
local COLUMNS = { [2 * 8 + 2] = 2, [9 * 8 + 2] = 3, [21 * 8 + 2] = 3 } -- by a message's tag: uid, key and former key
local name, at, text, text_at -- a record, the offset of its next byte, and a part of it with that part's offset

local function load(count)
  if at + count > text_at + #text then
    text, text_at = redis.call("GETRANGE", name, at, at + math.max(count, READ_BYTES) - 1), at
  end
end

local function varint()
  local value, scale = 0, 1
  repeat
    load(1)
    local byte = text:byte(at - text_at + 1) or 0
    at, value, scale = at + 1, value + byte % 128 * scale, scale * 128
  until byte < 128
  return value
end

local function names_of(member)
  local row, record_end, message_end = { member, "", "", "" }, redis.call("STRLEN", name), 0
  at, text, text_at = 0, "", 0
  while at < record_end do
    local is_inner = at < message_end
    local tag, value = varint(), varint()
    local size = tag % 8 == WITH_SIZE and value or 0
    if tag == 0 or not (at + size <= record_end) then break end
    local column = is_inner and COLUMNS[tag] or not is_inner and tag == REFERENCE_TAG and 4
    if column and size > 0 then
      load(size)
      row[column] = text:sub(at - text_at + 1, at - text_at + size)
    end
    if tag == MESSAGE_TAG and not is_inner then message_end = at + size else at = at + size end
  end
  return row
end

-- A name follows the last byte of its tag, and up to two bytes of its size. A command's name, which all records may
-- share, so needs no parsing.
local TAG_ENDS = { [2 * 8 + 2] = true, [REFERENCE_TAG] = true, [9 * 8 + 2] = true, [1] = true }
local function may_begin_name(tail, wanted)
  local first = tail:find(wanted, 1, true)
  while first do
    if first < 4 or wanted:find("^[%p ]%d+$") then return true end -- the second is a word within a key
    local a, b, c = tail:byte(first - 3, first - 1)
    if TAG_ENDS[c] or TAG_ENDS[b] or (b >= 128 and TAG_ENDS[a]) then return true end
    first = tail:find(wanted, first + 1, true)
  end
end

local page = redis.call("ZSCAN", KEYS[1], ARGV[2], "COUNT", PAGE)
local found, members = { page[1] }, page[2]
for i = 1, #members, 2 do
  name = ARGV[1] .. members[i]
  local tail = redis.call("GETRANGE", name, TAIL_START, "-1")
  for n = 3, #ARGV do
    if may_begin_name(tail, ARGV[n]) then
      found[#found + 1] = names_of(members[i])
      break
    end
  end
end
return found
