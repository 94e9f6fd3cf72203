-- Atomically stores pending-request records, their deadlines, and the id of the last outbox entry recorded.
-- KEYS: deadlines, last entry recorded
-- ARGV: prefixes of backlog and open keys, last entry, then for each request:
--   uid, record, deadline, number of twins (0 for a single destination), then for each: twin, how often `dst` lists it
local records, deadlines, i = { KEYS[2], ARGV[3] }, {}, 4
while i <= #ARGV do
  local uid, twins = ARGV[i], tonumber(ARGV[i + 3])
  records[#records + 1], records[#records + 2] = ARGV[1] .. uid, ARGV[i + 1]
  deadlines[#deadlines + 1], deadlines[#deadlines + 2] = ARGV[i + 2], uid
  i = i + 4
  for at = i, i + 2 * twins - 1, 2 do redis.call("HSET", ARGV[2] .. uid, ARGV[at], ARGV[at + 1]) end
  i = i + 2 * twins
  if i > #ARGV or #deadlines == 1000 then -- unpack has a limit of some thousands
    redis.call("ZADD", KEYS[1], unpack(deadlines))
    redis.call("MSET", unpack(records))
    records, deadlines = {}, {}
  end
end
