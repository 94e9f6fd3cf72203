-- Selects, for `list_search.lua`, the requests in a service's list that have expired. Durable messages are left to
-- `durable/untaken.lua`, and leased or delayed requests to the janitor.
-- KEYS: the record of earlier data, retry set
-- ARGV: those of the search, then the gateway's Unix time
-- Returns: after the index, {"overdue", command, src, uid, size} for each removed request, and
--   {"due", command, time} whenever a request that stays expires before the others of its command
local now = tonumber(table.remove(ARGV))
local OWED = "rmb:durable:owed:" -- `durable/keys.py`
local HEAD = '^{"ver":1,"ref":("[^"]*"),"src":("[^"]*"),"cmd":("[^"]*"),"exp":(%d+),"dat":"()'
local found, due = { -1 }, {}

-- Reads an entry without parsing its payload. Raises an error unless it is a gateway's request that awaits a response.
local function read(entry, from)
  local uid, source, command, life, at = entry:match(HEAD, from)
  at = entry:find(',"now":', at, true) -- a JSON string cannot contain this
  local sent, rest = entry:match('^,"now":(%d+),"sealed":%l+()', at)
  assert(not entry:find('^,"one_way"', entry:match('^,"src_name":"[^"]*"()', rest) or rest))
  local began = tonumber(entry:match('^,"received":(%d+)', rest) or sent)
  return cjson.decode(uid), cjson.decode(source), cjson.decode(command), began, began + life
end

-- Version 0.1.0 kept requests until a service read them, in lists without an expiry.
local function is_earlier(list, began)
  return redis.call("TTL", list) == -1 and (began + 1) * 1000 <= tonumber(redis.call("HGET", KEYS[1], "until_ms") or 0)
end

local function selects(entry, from, place)
  local is_request, uid, source, command, began, ends = pcall(read, entry, from)
  if not is_request then return false end
  if ends > now then
    if ends < (due[command] or math.huge) then
      due[command] = ends
      found[#found + 1] = { "due", command, ends }
    end
    return false
  end
  if place ~= "msgbus." .. command or is_earlier(place, began) then return false end
  if redis.call("EXISTS", OWED .. source .. " " .. uid) == 1 then return false end
  found[#found + 1] = { "overdue", command, source, uid, #entry }
  return true
end
