-- Finds a request that a janitor has requeued.
local NAME = "^" .. keys.LEASE_PREFIX .. "([%w_.-]+):([%w_.-]+):(.+)$"

local function tries_key(request) return keys.TRIES_PREFIX .. redis.sha1hex(request) end

local function is_withdrawn(request) return redis.pcall("GET", tries_key(request)) == keys.CANCELLED_TRIES end

local function any_lease(command, test)
  for _, lease in ipairs(redis.call("SMEMBERS", keys.LEASES)) do
    if select(3, lease:match(NAME)) == command and test(lease) then return true end
  end
  return false
end

-- Removes the request if it waits for a worker.
local function withdraw_waiting(command, request)
  if redis.pcall("LREM", keys.OVERDUE, 1, request) == 1 then return true end
  if (redis.call("GET", tries_key(request)) or "0") == "0" then return false end -- no janitor has moved it
  if redis.call("LREM", keys.COMMAND_PREFIX .. command, -1, request) == 1 then return true end
  local ending = ":" .. #command .. ":" .. command .. request
  local far = redis.call("TIME")[1] + 120 -- beyond any pause of `leases.py`; many messages may be scheduled for later
  for index = 0, redis.call("ZCOUNT", keys.LATER, "-inf", far) - 1 do
    local member = redis.call("ZRANGE", keys.LATER, index, index)[1]
    if member:sub(-#ending) == ending then return redis.call("ZREM", keys.LATER, member) == 1 end
  end
  return false
end

-- Removes the request, wherever it is now.
local function withdraw(command, request)
  local function removes(lease) return redis.pcall("LREM", lease, -1, request) == 1 end
  return withdraw_waiting(command, request) or redis.call("EXISTS", tries_key(request)) == 1 and any_lease(command, removes)
end
