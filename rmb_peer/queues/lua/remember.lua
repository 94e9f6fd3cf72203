-- Atomically stores pending-request records, their deadlines, and the id of the last outbox entry recorded.
-- ARGV: the JSON array [last entry, deadline and uid of each request, [uid, twin, how often `dst` lists it] for each twin of
--   the requests with several destinations], then the records
local entry, deadlines, twins = unpack(cjson.decode(ARGV[1]))
local records = { keys.REMEMBERED, entry }
for i = 2, #ARGV do records[2 * i - 1], records[2 * i] = keys.BACKLOG_PREFIX .. deadlines[2 * i - 2], ARGV[i] end
for at = 1, #deadlines, 1000 do -- unpack has a limit of some thousands
  local last = math.min(at + 999, #deadlines)
  if type(redis.pcall("ZADD", keys.DEADLINES, unpack(deadlines, at, last))) == "table" then
    redis.call("DEL", keys.PROBE) -- after a first write, a full Redis runs the rest (`store/full.py`)
    redis.call("ZADD", keys.DEADLINES, unpack(deadlines, at, last))
  end
end
for _, one in ipairs(twins) do redis.call("HSET", keys.OPEN_PREFIX .. one[1], one[2], one[3]) end
for at = 1, #records, 1000 do redis.call("MSET", unpack(records, at, math.min(at + 999, #records))) end
