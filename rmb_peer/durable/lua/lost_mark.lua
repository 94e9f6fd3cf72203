-- Keeps `LOST` in `keys.py`, and returns whether that hash exists.
-- KEYS: LOST, LOST_ENDED, UNSTARTED, the totals of dead letters, the three keys of what is or can become a letter,
--       the outbox, then the lists that lead to it
-- ARGV: nothing. Or, to reset it: its lifetime in seconds, the totals' field for the time of a restore, and optionally
--       `since_ms`, `after_s` and members of LOST_ENDED
local LOST, ENDED, UNSTARTED, DEAD_TOTALS = unpack(KEYS)
local OUTBOX = KEYS[8]

local function last_taken_ms()
  local stream = redis.pcall("XINFO", "STREAM", OUTBOX)
  for i = 1, #stream, 2 do
    if stream[i] == "last-generated-id" then return stream[i + 1]:match("^%d+") end
  end
  return "0"
end

if ARGV[1] then
  local since_ms, earlier_ms, now = ARGV[3] or last_taken_ms(), redis.call("HGET", LOST, "since_ms"), redis.call("TIME")
  if earlier_ms and tonumber(earlier_ms) < tonumber(since_ms) then since_ms = earlier_ms end -- two checks saw one loss
  local until_ms = now[1] .. string.format("%03d", now[2] / 1000)
  redis.call("DEL", LOST, ENDED, UNSTARTED) -- after a first write, Redis runs a script even if it is out of memory
  redis.call("HSET", LOST, "after_ms", "", "since_ms", since_ms, "until_ms", until_ms, "after_s", ARGV[4] or "")
  for i = 5, #ARGV do redis.call("ZADD", ENDED, 0, ARGV[i]) end
  redis.call("EXPIRE", LOST, ARGV[1])
  redis.call("EXPIRE", ENDED, ARGV[1])
  if redis.call("EXISTS", unpack(KEYS, 5, 7)) > 0 then redis.call("HSET", DEAD_TOTALS, ARGV[2], now[1]) end
end

-- Once those lists are empty, each request from the backup has its outbox id.
local after_ms = redis.call("HGET", LOST, "after_ms")
if after_ms == "" and redis.call("EXISTS", unpack(KEYS, 9)) == 0 then
  local newest = redis.call("XREVRANGE", OUTBOX, "+", "-", "COUNT", 1)[1]
  redis.call("HDEL", LOST, "") -- such a first write
  redis.call("HSET", LOST, "after_ms", newest and newest[1]:match("^%d+") or 0)
end
return after_ms and 1 or 0
