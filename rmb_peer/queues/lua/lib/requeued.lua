-- Finds a request that a janitor has requeued.
--@include lib/attempts.lua
--@include lib/later.lua

-- Removes the request if it waits for a worker.
local function withdraw_waiting(command, request)
  if redis.pcall("LREM", keys.OVERDUE, 1, request) == 1 then return true end
  if (redis.call("GET", tries_key(request)) or "0") == "0" then return false end -- no janitor has moved it
  if redis.call("LREM", keys.COMMAND_PREFIX .. command, -1, request) == 1 then return true end
  local far = redis.call("TIME")[1] + 120 -- beyond any pause of `leases.py`; many messages may be scheduled for later
  for index = 0, redis.call("ZCOUNT", keys.LATER, "-inf", far) - 1 do
    local member = redis.call("ZRANGE", keys.LATER, index, index)[1]
    local its_command, from = read_member(member)
    if its_command == command and member:sub(from) == request then return redis.call("ZREM", keys.LATER, member) == 1 end
  end
  return false
end

-- Removes the request, wherever it is now.
local function withdraw(command, request)
  local function removes(lease) return redis.pcall("LREM", lease, -1, request) == 1 end
  return withdraw_waiting(command, request) or has_had_worker(request) and any_lease(command, removes)
end
