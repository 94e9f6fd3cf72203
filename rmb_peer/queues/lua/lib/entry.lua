-- Reads a request as `incoming_request` in `codec/messages.py` writes it. Its payload is never parsed or copied.

-- Returns the fields that precede the payload, or nothing if `text` has no request at `from`. See `received/formats.py`.
-- `name` is that of its records; `twin` is nil for an invalid source; `rest` is the position after these fields.
local function read_head(text, from)
  local at = text:find('^{"ver":1,"ref":', from) and text:find('"exp":', from, true) -- a JSON string cannot contain this
  local rest = at and text:match("^%d+()", at + 6)
  if not rest then return end
  local is_json, head = pcall(cjson.decode, text:sub(from or 1, rest - 1) .. "}")
  if not is_json or type(head.ref) ~= "string" or type(head.src) ~= "string" or type(head.cmd) ~= "string" then return end
  return { uid = head.ref, source = head.src, command = head.cmd, life_s = head.exp, name = head.src .. " " .. head.ref,
    twin = head.src:match("^%d+"), rest = rest }
end

-- Returns the text of the fields from `now` on, without `json`, which could imitate them.
local function later_fields(text, head)
  local first = text:find(',"now":', head.rest, true)
  return first and text:sub(first, (text:find(',"json":', first, true))) or ""
end

-- Returns the Unix time from which the lifetime counts, and the sender's; nothing unless a gateway has written them.
local function beginning(fields)
  local sent, rest = fields:match('^,"now":(%d+),"sealed":%l+()')
  if sent then return tonumber(fields:match('^,"received":(%d+)', rest) or sent), tonumber(sent) end
end

local function is_one_way(fields) return fields:find(',"one_way":true', 1, true) ~= nil end
