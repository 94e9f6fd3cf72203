-- When a request expires.
local HEAD = '^{"ver":1,"ref":("[^"]*"),"src":("[^"]*"),"cmd":("[^"]*"),"exp":(%d+),"dat":"()'

-- Returns the Unix time from which an entry's lifetime counts, and the position after its field `sealed`.
local function beginning(entry, from)
  local sent, rest = entry:match('^,"now":(%d+),"sealed":%l+()', (entry:find(',"now":', from, true)))
  return tonumber(entry:match('^,"received":(%d+)', rest) or sent), rest
end

-- Reads an entry without parsing its payload. Raises an error unless it is a gateway's request.
local function read(entry, from)
  local uid, source, command, life, at = entry:match(HEAD, from)
  local one = { uid = cjson.decode(uid), source = cjson.decode(source), command = cjson.decode(command) }
  at = entry:find(',"tag":', at, true) -- a JSON string cannot contain this
  one.tags = tostring(cjson.decode(entry:sub(at + 7, entry:find(',"ret":', at, true) - 1)))
  local began, rest = beginning(entry, at)
  local after_name = entry:match('^,"src_name":"[^"]*"()', rest) or rest
  local is_one_way = entry:find('^,"one_way"', entry:match('^,"allowed_as":%b[]()', after_name) or after_name)
  one.list, one.name = keys.COMMAND_PREFIX .. one.command, one.source .. " " .. one.uid
  one.is_durable = redis.call("EXISTS", keys.OWED_PREFIX .. one.name) == 1
  one.began = began
  -- Nobody would report the removal of a one-way message that is owed no report, such as a retried dead letter.
  one.ends = is_one_way and not one.is_durable and math.huge or one.began + life
  return one
end

-- Returns nil if the gateway does not publish its clock.
local function gateway_time()
  local ahead = tonumber(redis.call("GET", keys.EXPIRY_CLOCK))
  local time = ahead and redis.call("TIME")
  return ahead and time[1] + time[2] / 1e6 + ahead
end

-- Applications can write OVERDUE. A value of another type holds no request, and must not stop the workers.
local function set_aside(entry)
  if type(redis.pcall("LLEN", keys.OVERDUE)) ~= "number" then redis.call("DEL", keys.OVERDUE) end
  return redis.call("LPUSH", keys.OVERDUE, entry)
end

-- A stored list without an expiry keeps its requests until a service reads them.
local function is_earlier(request)
  local until_ms = tonumber(redis.call("HGET", keys.EARLIER, "until_ms") or 0)
  return (request.began + 1) * 1000 <= until_ms and redis.call("TTL", request.list) < 0
end
