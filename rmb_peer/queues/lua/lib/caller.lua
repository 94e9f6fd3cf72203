-- The steps of a caller, for the libraries in clients/. Each is safe to repeat, and runs while Redis is full.
-- They are part of the workers' script, because existing logins can read no other.
-- KEYS: reply list
-- ARGV: "clock": returns the value for a request's `now`
--       "read", SHA-1 of the oldest entry, count: removes that many entries; returns the next ones, the oldest first
--       "uid", the `ref` of a call: returns its uid; "" if that is unknown; 0 while the gateway has yet to say
--       "cancel", an entry for `msgbus.system.cancel` whose `confirm` is the key: pushes it once; returns 1
--@include lib/expiry.lua
local QUERIES_MAX, QUERY_S, PUSHED_S = 100, 10, 60
local READ_MAX, READ_BYTES_MAX = 64, 1048576
local REPLACED = "NOSCRIPT the gateway has replaced " .. keys.WORKER_SCRIPT .. ": load it again"

local function is_replaced()
  local published = redis.call("GETRANGE", keys.WORKER_SCRIPT, "0", "63") -- `worker.lua` begins with VERSION
  return published ~= "" and not published:find(VERSION, 1, true)
end

-- Returns nothing for another step.
local function caller_step()
  if ARGV[1] == "clock" then
    if is_replaced() then return redis.error_reply(REPLACED) end
    local now = gateway_time()
    return now and math.floor(now) + 2 or 0 -- rounded up, and the caller may use it for a second
  end

  if ARGV[1] == "uid" and #KEYS == 1 and #ARGV == 2 then
    if is_replaced() then return redis.error_reply(REPLACED) end
    local confirm = KEYS[1] .. ".uid." .. ARGV[2]
    local confirmation = redis.call("LINDEX", confirm, 0)
    if confirmation then return confirmation:match('"uid":"([^"]+)"') or "" end
    if redis.call("EXISTS", confirm .. ".asked") == 1 then return 0 end
    if redis.call("LLEN", keys.CANCELLATIONS) >= QUERIES_MAX then return "" end -- mass timeouts must not add to an overload
    if redis.pcall("SET", confirm .. ".asked", 1, "EX", QUERY_S).err then return "" end
    redis.call("LPUSH", keys.CANCELLATIONS, cjson.encode({ ret = KEYS[1], ref = ARGV[2], confirm = confirm, dry_run = true }))
    return 0
  end

  if ARGV[1] == "cancel" and #KEYS == 1 and #ARGV == 2 then
    if is_replaced() then return redis.error_reply(REPLACED) end
    local pushed = KEYS[1] .. ".pushed"
    local is_repeat = redis.call("DEL", pushed) == 1 -- after a first write, Redis runs a script even if it is out of memory
    if not is_repeat then redis.call("LPUSH", keys.CANCELLATIONS, ARGV[2]) end
    redis.call("SET", pushed, 1, "EX", PUSHED_S)
    return 1
  end

  if ARGV[1] == "read" then
    local list, count = KEYS[1], #ARGV == 3 and tonumber(ARGV[3]:match("^%d+$") or "")
    if not (list and count) then return redis.error_reply("ERR use read SHA1 COUNT, with the reply list as the key") end
    local oldest = count > 0 and redis.call("LINDEX", list, "-1")
    if oldest and redis.sha1hex(oldest) == ARGV[2] then redis.call("LTRIM", list, "0", -1 - count) end
    local entries, bytes = {}, 0
    for index = 1, READ_MAX do
      local entry = bytes < READ_BYTES_MAX and redis.call("LINDEX", list, -index)
      if not entry then break end
      entries[index] = entry
      bytes = bytes + #entry
    end
    return entries
  end
end
