-- Frees and takes the idempotency keys of received durable messages.
local VERSION_FIELD = " version"

local function is_key_taken(source, key, now_s)
  return tonumber(redis.call("ZSCORE", keys.KEYS_PREFIX .. source, key) or 0) > now_s
end

local function forget_key(source, key)
  redis.call("ZREM", keys.KEYS_PREFIX .. source, key)
  redis.call("HDEL", keys.KEY_USES_PREFIX .. source, key, key .. VERSION_FIELD)
end

-- Frees the key of a message that is owed a report, once, and returns that key.
local function free_key(head)
  local key = redis.call("HGET", keys.OWED_PREFIX .. head.name, "key")
  if redis.call("HSETNX", keys.OWED_PREFIX .. head.name, "freed", 1) == 1 and key then forget_key(head.source, key) end
  return key
end

-- Undoes `free_key` for a dead letter's request; `key` is "" if none was freed. Returns false if another message has it.
local function retake_key(head, key, due_s)
  if key ~= "" then
    local now_s, DAY_S = tonumber(redis.call("TIME")[1]), 86400
    if is_key_taken(head.source, key, now_s) then return false end
    local until_s = (due_s or now_s) + DAY_S + math.min(head.life_s, 30 * DAY_S)
    redis.call("ZADD", keys.KEYS_PREFIX .. head.source, until_s, key)
  end
  redis.call("HDEL", keys.OWED_PREFIX .. head.name, "freed")
  return true
end
