-- Reads the keys of the messages in one page of a queue. It skips payloads: a record begins with its message, and the
-- fields of that are protobuf varints, or have their size in front.
-- ARGV: the prefix of the records, the score to start after
-- Returns: nothing at the end of the queue; else the page's last id and score, then the key and score of each keyed message
local queue, message_prefix, after = KEYS[1], ARGV[1], ARGV[2]
local PAGE, READ_BYTES, RECORD_BYTES_MAX = 256, 512, 2 ^ 30
local KEY_TAG, FORMER_KEY_TAG, WITH_SIZE = 9 * 8 + 2, 21 * 8 + 2, 2
local name, at, text, text_at -- a record, the offset of its next byte, and a part of it with that part's offset

local function load(count)
  text, text_at = redis.call("GETRANGE", name, at, at + count - 1), at
end

local function varint()
  local value, scale = 0, 1
  repeat
    if at >= text_at + #text then load(READ_BYTES) end
    local byte = text:byte(at - text_at + 1) or 0
    at, value, scale = at + 1, value + byte % 128 * scale, scale * 128
  until byte < 128
  return value
end

-- Returns nothing for a record that has no key, or is damaged.
local function key_of(id)
  name, at, text, text_at = message_prefix .. id, 1, "", 0
  local message_end = math.min(varint(), RECORD_BYTES_MAX) + at
  while at < message_end do
    local tag, value = varint(), varint()
    local size = tag % 8 == WITH_SIZE and value or 0
    if tag == 0 or not (at + size <= message_end) then return end
    if size > 0 and (tag == KEY_TAG or tag == FORMER_KEY_TAG) then
      if at + size > text_at + #text then load(size) end
      return text:sub(at - text_at + 1, at - text_at + size)
    end
    at = at + size
  end
end

local page = redis.call("ZRANGE", queue, "(" .. after, "+inf", "BYSCORE", "LIMIT", 0, PAGE, "WITHSCORES")
local found = { page[#page - 1], page[#page] }
for i = 1, #page, 2 do
  local key = key_of(page[i])
  if key then found[#found + 1] = key; found[#found + 1] = page[i + 1] end
end
return found
