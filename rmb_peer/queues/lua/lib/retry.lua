-- Gives a request back for a later attempt.
--@include lib/attempts.lua
--@include lib/entry.lua
--@include lib/error_text.lua
--@include lib/expiry.lua
--@include lib/later.lua
local BACKOFF_S_MAX, REASON_BYTES_MAX = 600, 500
local LAST_ATTEMPT_S = 3 -- before the expiry, so that the caller gets the worker's error instead of a timeout
local TRIES_SPARE_S = 172800 -- `leases.py`

-- The search for a cancelled request can miss one that moves back.
local function is_cancelled(request)
  local head = read_head(request)
  return head and type(redis.pcall("ZSCORE", keys.CANCELLED, head.name)) == "string"
end

-- Returns 1 if the request waits, or 0 if the lease lacks it. If no retry is possible, returns the response to send.
-- A program's own job can be retried too, whatever the order of its fields.
local function retry(lease, request, response, reason, delay_s)
  if redis.call("LINDEX", lease, -1) ~= request then return 0 end
  local now_at = request:find('"now":', 1, true) -- a JSON string cannot contain this
  local began = now_at and (request:match('^"now":%d+,"sealed":%l+,"received":(%d+)', now_at) or request:match('^"now": ?(%d+)', now_at))
  local life_s = request:match('"exp": ?(%d+)')
  if not began or not life_s or is_cancelled(request) then return response end

  local attempt_at = math.min(request:find('"attempt":', 1, true) or now_at, now_at)
  local attempt = tonumber(request:match('^"attempt": ?(%d+)', attempt_at)) or 1
  local time = redis.call("TIME")
  local now = time[1] + time[2] / 1e6
  local left_s = math.min(began + life_s - math.max(now, gateway_time() or now) - LAST_ATTEMPT_S, 2 ^ 31)
  delay_s = delay_s or math.max(1, math.min(2 ^ (attempt - 1), BACKOFF_S_MAX, left_s))
  if delay_s > left_s then return response end

  -- Before `now`, the new fields disturb no script that relies on the order of the others.
  local fields = string.format('"attempt":%d,"retry_at":%.0f,"last_error":', attempt + 1, now + delay_s)
  local last_error = cjson.encode(abridged(reason, REASON_BYTES_MAX))
  local entry = request:sub(1, attempt_at - 1) .. fields .. last_error .. "," .. request:sub(now_at)
  redis.call("DEL", tries_key(request)) -- first, because a full Redis then runs the rest
  redis.call("SET", tries_key(entry), 0, "EX", math.ceil(left_s) + LAST_ATTEMPT_S + TRIES_SPARE_S)
  redis.call("ZADD", keys.LATER, now + delay_s, retry_member(true, leased_command(lease), entry))
  redis.call("RPOP", lease)
  return 1
end
