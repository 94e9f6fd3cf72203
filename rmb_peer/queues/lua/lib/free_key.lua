-- Frees and takes the idempotency keys of received durable messages.
local VERSION_FIELD = " version"

local function is_key_taken(source, key, now_s)
  return tonumber(redis.call("ZSCORE", keys.KEYS_PREFIX .. source, key) or 0) > now_s
end

local function forget_key(source, key)
  redis.call("ZREM", keys.KEYS_PREFIX .. source, key)
  redis.call("HDEL", keys.KEY_USES_PREFIX .. source, key, key .. VERSION_FIELD)
end

local function has_had_worker(entry) return redis.call("EXISTS", keys.TRIES_PREFIX .. redis.sha1hex(entry)) == 1 end

-- Frees the key of a waiting message, in the script that removes it, so that a crash cannot leave it taken.
-- Returns the name of the message's record and any key, unless a worker has had it: it may have run, so its key stays.
local function free_key(source, uid, entry)
  local owed = keys.OWED_PREFIX .. source .. " " .. uid
  if redis.call("EXISTS", owed) == 0 or has_had_worker(entry) then return end
  local key = redis.call("HGET", owed, "key")
  if redis.call("HSETNX", owed, "freed", 1) == 1 and key then forget_key(source, key) end
  return owed, key
end

-- Undoes `free_key` for a dead letter's entry; `key` is "" if none was freed. Returns false if another message has it.
local function retake_key(entry, key, due_s)
  local uid, source, life_s = entry:match('^{"ver":1,"ref":"([^"]*)","src":"(%d+)",.-"exp":(%d+)')
  if not uid then return true end
  if key ~= "" then
    local now_s, DAY_S = tonumber(redis.call("TIME")[1]), 86400
    if is_key_taken(source, key, now_s) then return false end
    local until_s = (due_s or now_s) + DAY_S + math.min(life_s, 30 * DAY_S)
    redis.call("ZADD", keys.KEYS_PREFIX .. source, until_s, key)
  end
  redis.call("HDEL", keys.OWED_PREFIX .. source .. " " .. uid, "freed")
  return true
end
