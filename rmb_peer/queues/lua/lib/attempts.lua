-- Leases, and the counts of attempts; see `LEASE_PREFIX` and `TRIES_PREFIX` in `keys.py`.
local LEASE_NAME = "^" .. keys.LEASE_PREFIX .. "([%w_.-]+):([%w_.-]+):(.+)$" -- worker, slot, command

local function leased_command(name) return (select(3, name:match(LEASE_NAME))) end

local function any_lease(command, test)
  for _, lease in ipairs(redis.call("SMEMBERS", keys.LEASES)) do
    if leased_command(lease) == command and test(lease) then return true end
  end
  return false
end

local function tries_key(entry) return keys.TRIES_PREFIX .. redis.sha1hex(entry) end

local function has_had_worker(entry) return redis.call("EXISTS", tries_key(entry)) == 1 end

local function is_withdrawn(entry) return redis.pcall("GET", tries_key(entry)) == keys.CANCELLED_TRIES end
