-- When a request expires.
--@include lib/entry.lua

-- Adds to the result of `read_head`, and returns it; nothing unless that is a gateway's request.
local function with_expiry(one)
  local fields = one and later_fields(one)
  local began = fields and beginning(fields)
  if not began then return end
  one.began, one.list = began, keys.COMMAND_PREFIX .. one.command
  one.is_durable = redis.call("EXISTS", keys.OWED_PREFIX .. one.name) == 1
  -- Nobody would report the removal of a one-way message that is owed no report, such as a retried dead letter.
  one.ends = is_one_way(fields) and not one.is_durable and math.huge or one.began + one.life_s
  return one
end

local function read_expiry(entry) return with_expiry(read_head(entry)) end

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
