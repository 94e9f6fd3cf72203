-- Keeps the field `after_ms` of `LOST` in `keys.py`, and returns whether that hash exists.
-- KEYS: LOST, LOST_ENDED, UNSTARTED, the outbox, then the lists that lead to it
-- ARGV: nothing, or the hash's lifetime in seconds to reset it
local LOST, ENDED, UNSTARTED, OUTBOX = unpack(KEYS)
if ARGV[1] then
  redis.call("DEL", LOST, ENDED, UNSTARTED) -- after a first write, Redis runs a script even if it is out of memory
  redis.call("HSET", LOST, "after_ms", "")
  redis.call("EXPIRE", LOST, ARGV[1])
end

-- Once those lists are empty, each request from the backup has its outbox id.
local after_ms = redis.call("HGET", LOST, "after_ms")
if after_ms == "" and redis.call("EXISTS", unpack(KEYS, 5)) == 0 then
  local newest = redis.call("XREVRANGE", OUTBOX, "+", "-", "COUNT", 1)[1]
  redis.call("HDEL", LOST, "") -- such a first write
  redis.call("HSET", LOST, "after_ms", newest and newest[1]:match("^%d+") or 0)
end
return after_ms and 1 or 0
