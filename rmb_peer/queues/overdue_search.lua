-- Selects, for `list_search.lua`, the requests in a service's list that have expired, or that need an absent worker.
-- Durable messages are left to `durable/untaken.lua`, and leased or delayed requests to the janitor.
-- KEYS: the record of earlier data, retry set
-- ARGV: those of the search, then the gateway's Unix time, and the error as JSON if there is no worker, or else ""
-- Returns: after the index, {"overdue" or "no-worker", command, src, uid, size} for each removed request;
--   for those that stay, {"due", command, time} at each earlier expiry, and {"needs", command, 0} for `need-worker`
local no_worker = table.remove(ARGV)
local now = tonumber(table.remove(ARGV))
local OWED, TRIES, REPLIES = "rmb:durable:owed:", "rmb:tries:", "msgbus.system.reply" -- `durable/keys.py`, `keys.py`
local HEAD = '^{"ver":1,"ref":("[^"]*"),"src":("[^"]*"),"cmd":("[^"]*"),"exp":(%d+),"dat":"()'
local found, due = { -1 }, {}

-- Reads an entry without parsing its payload. Raises an error unless it is a gateway's request that awaits a response.
local function read(entry, from)
  local uid, source, command, life, at = entry:match(HEAD, from)
  at = entry:find(',"tag":', at, true) -- a JSON string cannot contain this
  local tags = tostring(cjson.decode(entry:sub(at + 7, entry:find(',"ret":', at, true) - 1)))
  local sent, rest = entry:match('^,"now":(%d+),"sealed":%l+()', (entry:find(',"now":', at, true)))
  assert(not entry:find('^,"one_way"', entry:match('^,"src_name":"[^"]*"()', rest) or rest))
  local began = tonumber(entry:match('^,"received":(%d+)', rest) or sent)
  local needs = (" " .. tags .. " "):find("[%s,]need%-worker[%s,]")
  return cjson.decode(uid), cjson.decode(source), cjson.decode(command), began, began + life, needs
end

-- Version 0.1.0 kept requests until a service read them, in lists without an expiry.
local function is_earlier(list, began)
  return redis.call("TTL", list) == -1 and (began + 1) * 1000 <= tonumber(redis.call("HGET", KEYS[1], "until_ms") or 0)
end

local function selects(entry, from, place)
  local is_request, uid, source, command, began, ends, needs = pcall(read, entry, from)
  if not is_request or redis.call("EXISTS", OWED .. source .. " " .. uid) == 1 then return false end
  local waits = place == "msgbus." .. command
  if ends <= now then
    if not waits or is_earlier(place, began) then return false end
    found[#found + 1] = { "overdue", command, source, uid, #entry }
    return true
  end
  if needs and waits and redis.call("EXISTS", TRIES .. redis.sha1hex(entry)) == 0 then -- a retried one may have run
    if no_worker ~= "" then -- the error exists if and only if the request is gone
      local response = { ver = 1, ref = uid, dst = source, dat = "", now = 0, err = cjson.decode(no_worker) }
      redis.call("LPUSH", REPLIES, cjson.encode(response))
      found[#found + 1] = { "no-worker", command, source, uid, #entry }
      return true
    end
    found[#found + 1] = { "needs", command, 0 }
  end
  if ends < (due[command] or math.huge) then
    due[command] = ends
    found[#found + 1] = { "due", command, ends }
  end
  return false
end

-- Workers pop the oldest entries, which the search reads last. So each step begins there; that changes no index.
if ARGV[4] == "list" and no_worker == "" then
  local list, bytes_left = ARGV[5], tonumber(ARGV[2])
  for _ = 1, tonumber(ARGV[1]) do
    local entry = bytes_left > 0 and redis.pcall("LINDEX", list, -1)
    if type(entry) ~= "string" or not selects(entry, 1, list) then break end
    redis.call("RPOP", list)
    bytes_left = bytes_left - #entry
  end
end
