-- Reads a request as `incoming_request` in `codec/messages.py` writes it. Its payload is never parsed or copied.
local START = '^{"ver":1,"ref":"'
local WITHOUT_ESCAPES = START .. '([^"\\]*)","src":"([^"\\]*)","cmd":"([^"\\]*)","exp":(%d+)()'

-- Returns what WITHOUT_ESCAPES captures, for any strings. It takes four times as long.
local function decoded_head(text, from)
  local at = text:find(START, from) and text:find('"exp":', from, true) -- a JSON string cannot contain this
  local rest = at and text:match("^%d+()", at + 6)
  if not rest then return end
  local is_json, head = pcall(cjson.decode, text:sub(from, rest - 1) .. "}")
  if is_json and type(head.src) == "string" and type(head.cmd) == "string" then
    return head.ref, head.src, head.cmd, head.exp, rest
  end
end

-- Returns the fields that precede the payload, or nothing if `stored` has no request at `from`. See `received/formats.py`.
-- `name` is that of its records; `twin` is nil for an invalid source; `rest` is the position after these fields.
local function read_head(stored, from)
  from = from or 1
  local uid, source, command, life_s, rest = stored:match(WITHOUT_ESCAPES, from)
  if not uid then uid, source, command, life_s, rest = decoded_head(stored, from) end
  return uid and { uid = uid, source = source, command = command, life_s = tonumber(life_s), name = source .. " " .. uid,
    twin = source:match("^%d+"), stored = stored, from = from, rest = rest }
end

-- Returns the text of the fields from `now` on, without `json`, which could imitate them.
local function later_fields(head)
  local first = head.stored:find(',"now":', head.rest, true)
  return first and head.stored:sub(first, (head.stored:find(',"json":', first, true))) or ""
end

-- Returns the Unix time from which the lifetime counts, and the sender's; nothing unless a gateway has written them.
local function beginning(fields)
  local sent, rest = fields:match('^,"now":(%d+),"sealed":%l+()')
  if sent then return tonumber(fields:match('^,"received":(%d+)', rest) or sent), tonumber(sent) end
end

local function is_one_way(fields) return fields:find(',"one_way":true', 1, true) ~= nil end
