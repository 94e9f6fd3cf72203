-- The steps of a worker in any language (docs/guides/leases.md). Each is safe to repeat.
-- KEYS: lease list
-- ARGV: "take", seconds: returns the request to work on, or ""; fails while the gateway stops
--       "renew", seconds: returns 1
--       "finish", request, response: returns 1, or 0 if the request already has an outcome
--       "retry", request, error response, optional seconds: returns 1 if the request waits, 0 if the lease lacks it,
--         or 2 if no retry is possible, and the response was sent
--       "next", seconds: like "take"
--       "next", seconds, SHA-1 of the request, response: finishes and takes; returns 0 if the lease lacks that request
local REPLIES, RESPONSES_MAX = "msgbus.system.reply", 16
local SKIPPED_MAX, SKIPPED_BYTES_MAX = 250, 1048576
local STOPPING = "rmb:alive:gateway:stopping" -- `keys.py`
local lease, step = KEYS[1] or "", ARGV[1]
local worker, slot, command = lease:match(NAME)
if not worker or #worker > 64 or #slot > 16 then
  return redis.error_reply("ERR the key must be rmb:lease:<worker>:<slot>:<command>, with up to 64 and 16 of A-Za-z0-9_.-")
end
local queue = "msgbus." .. command

local function has_expired(entry)
  local now = gateway_time()
  if not now then return false end
  local request = read(entry, 1)
  return request.list == queue and request.ends <= now and not is_earlier(request)
end

-- Only this script knows whose response lacks `ref` or `dst`. It searches the text: parsing a large one blocks Redis.
local function fail_if_unaddressed(request, response)
  local uid, twin, session = request:match('^{"ver":1,"ref":"([%w-]+)","src":"(%d+)([^"]*)",')
  local function has(text) return response:find(text, 1, true) end
  if not uid or (has(uid) and has(twin)) or has("\0") then return end -- UTF-16 has zero bytes
  local text = "the service's response must have the request's `ref` in `ref`, and its `src` in `dst`"
  local address = '"ref":"' .. uid .. '","dst":"' .. twin .. session .. '"'
  redis.call("LPUSH", REPLIES, "{" .. address .. ',"err":{"code":500,"message":"' .. text .. '"}}')
end

local function holds_request()
  for _, other in ipairs(redis.call("SMEMBERS", LEASES)) do
    if other:match(NAME) == worker and redis.call("EXISTS", other) == 1 then return true end
  end
end

local function respond(request, response, tries)
  redis.call("LPUSH", REPLIES, response)
  fail_if_unaddressed(request, response)
  pcall(keep_failed, request, response, queue)
  redis.call("DEL", tries)
end

local function not_held(request)
  local held, head = redis.call("LINDEX", lease, -1), request:match('"ref": ?("[^"]+")')
  if held and head and held:match('"ref": ?("[^"]+")') == head then -- the next take would run it again
    return redis.error_reply("ERR " .. step .. " needs the request exactly as take returned it")
  end
  return 0
end

if step == "retry" then
  local request, delay_s = ARGV[2], tonumber(ARGV[4] or "")
  if #ARGV ~= 3 and not (#ARGV == 4 and delay_s and delay_s >= 0) then
    return redis.error_reply("ERR use retry REQUEST RESPONSE [SECONDS], with 0 or more seconds")
  end
  local has_reason, reason = pcall(function() return cjson.decode(ARGV[3]).err.message .. "" end)
  if not has_reason and not ARGV[3]:find('"message"', 1, true) then -- the last attempt would count as a success
    return redis.error_reply("ERR retry needs a response with `err`, which has `code` and `message`")
  end
  local result = retry(lease, request, ARGV[3], has_reason and reason or "", delay_s)
  if type(result) == "number" then return result == 1 and 1 or not_held(request) end
  redis.call("LLEN", REPLIES)
  redis.call("RPOP", lease)
  respond(request, result, tries_key(request))
  return 2
end

if step == "finish" and #ARGV == 3 then
  redis.call("LLEN", REPLIES) -- a key of a wrong type fails here, before anything is removed
  local request, tries = ARGV[2], tries_key(ARGV[2])
  -- LREM writes the whole request to the append-only file.
  local is_open = redis.call("LINDEX", lease, -1) == request and redis.call("LTRIM", lease, 0, -2)
    or redis.call("LREM", lease, -1, request) == 1
  if not is_open and not withdraw(command, request) then return not_held(request) end
  respond(request, ARGV[3], tries)
  return 1
end

local has_response = step == "next" and #ARGV == 4
local seconds = (#ARGV == 2 or has_response) and tonumber(ARGV[2]:match("^%d+$") or "") or 0
if (step ~= "take" and step ~= "next" and step ~= "renew") or seconds < 1 or seconds > 86400 then
  return redis.error_reply("ERR use take SECONDS, renew SECONDS (1 to 86400), next SECONDS [SHA1 RESPONSE], retry REQUEST RESPONSE [SECONDS], or finish REQUEST RESPONSE")
end
if step == "next" then -- a worker that uses only "take" may be unable to load the script again
  local published = redis.call("GETRANGE", "rmb:worker-script", 0, 63) -- `lease_upkeep.py` puts VERSION first
  if published ~= "" and not published:find(VERSION, 1, true) then
    return redis.error_reply("NOSCRIPT the gateway has replaced rmb:worker-script: load it again")
  end
end
local alive = "rmb:alive:" .. worker
local only_takes = step ~= "renew" and not has_response
if only_takes and redis.call("EXISTS", lease, queue) == 0 and redis.call("SISMEMBER", LEASES, lease) == 1 then
  local left_s = redis.call("TTL", alive)
  if left_s > seconds * 2 / 3 then return "" end
  -- This heartbeat protects no request, so it need not be on disk (`store/heartbeats.py`).
  if redis.pcall("GET", alive) == "script" and file_state() and not holds_request() then
    write(false, "EXPIRE", alive, seconds)
    return ""
  end
end
local is_full = redis.pcall("SET", alive, "script", "EX", seconds).err
if is_full then -- after a write that it allows, a full Redis runs the rest (`store/full.py`)
  redis.call("DEL", alive)
  redis.call("SET", alive, "script", "EX", seconds)
end
redis.call("SADD", LEASES, lease)
redis.call("SADD", "rmb:commands", command)
redis.pcall("HSETNX", "rmb:retries", command, 3) -- the default; it marks a command with leases (`offered_commands.py`)
if step == "renew" then return 1 end

if has_response then -- after the heartbeat, because only the first write shows whether Redis is full
  local request = redis.call("LINDEX", lease, -1)
  if not request or redis.sha1hex(request) ~= ARGV[3] then return 0 end
  respond(request, ARGV[4], "rmb:tries:" .. ARGV[3])
  redis.call("LTRIM", lease, 0, -2)
end

-- After "", a worker's wait would move the request again at once. After an error, it pauses.
-- A step that has also finished a request must not fail here: its worker could not tell that it may exit.
if redis.pcall("EXISTS", STOPPING) == 1 then
  for _ = 1, redis.call("LLEN", lease) do redis.call("LMOVE", lease, queue, "LEFT", "RIGHT") end
  if has_response then return "" end
  return redis.error_reply("ERR the gateway is stopping and hands out no requests: try again in a second")
end

-- A repeated wait has moved several requests. All but the oldest go back, in order.
for _ = 2, redis.call("LLEN", lease) do redis.call("LMOVE", lease, queue, "LEFT", "RIGHT") end
local may_take, bytes = not is_full or redis.call("LLEN", REPLIES) < RESPONSES_MAX, 0
for _ = 1, SKIPPED_MAX do
  local held = redis.call("LINDEX", lease, -1)
  local entry = held or may_take and redis.call("LMOVE", queue, lease, "RIGHT", "LEFT")
  if not entry then break end
  local is_known, is_expired = pcall(has_expired, entry)
  if not (is_known and is_expired) then return entry end
  if held and read(entry, 1).is_durable then -- this worker may have run it before a crash
    redis.call("SET", tries_key(entry), 1, "NX", "EX", TRIES_SPARE_S)
  end
  set_aside(entry) -- only the gateway deletes a request
  redis.call("RPOP", lease)
  bytes = bytes + #entry
  if bytes > SKIPPED_BYTES_MAX then break end
end
return "" -- if requests are left, the worker's wait ends at once
