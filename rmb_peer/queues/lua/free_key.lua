-- Frees the idempotency key of a waiting durable message, in the script that removes it, so that a crash cannot leave
-- it taken. Returns the name of the message's record, unless a worker has had it: it may have run, so its key stays.
local function free_key(source, uid, entry)
  local owed = "rmb:durable:owed:" .. source .. " " .. uid -- `durable/keys.py`
  local key = redis.call("HGET", owed, "key")
  if not key or redis.call("EXISTS", "rmb:tries:" .. redis.sha1hex(entry)) == 1 then return end -- `keys.py`
  redis.call("ZREM", "rmb:durable:keys:" .. source, key)
  redis.call("HDEL", "rmb:durable:key-uses:" .. source, key)
  return owed
end
