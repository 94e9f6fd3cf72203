-- Records when the counter of evicted keys was last seen to change.
-- KEYS: a key that never exists, the record. ARGV: the Unix time
-- Returns: the record's fields `any`, `expiring` and `count`
local function field(section, name)
  local info = redis.pcall("INFO", section) -- the user may lack the permission
  return type(info) == "string" and string.match(info, "\n" .. name .. ":([%w-]+)") or "0"
end

local count, only_expiring = field("stats", "evicted_keys"), field("memory", "maxmemory_policy"):find("^volatile")
local run, former = field("server", "run_id"), redis.call("HMGET", KEYS[2], "count", "run")
local has_restarted = former[2] and former[2] ~= run -- the counter has then begun at 0 again
if count ~= (former[1] or "0") or (has_restarted and count ~= "0") then
  redis.call("DEL", KEYS[1]) -- after a first write, Redis runs a script even if it is out of memory
  redis.call("HSET", KEYS[2], "count", count, "run", run)
  if count ~= "0" then redis.call("HSET", KEYS[2], only_expiring and "expiring" or "any", ARGV[1]) end -- 0: a restart
end
return redis.call("HMGET", KEYS[2], "any", "expiring", "count")
