-- Returns the id, score and record of the first messages of a queue.
-- KEYS: the queue
-- ARGV: range of scores, prefix of the records
local found = redis.call("ZRANGE", KEYS[1], ARGV[1], ARGV[2], "BYSCORE", "LIMIT", 0, 500, "WITHSCORES")
local rows, bytes = {}, 0
for i = 1, #found, 2 do
  local record = redis.call("GET", ARGV[3] .. found[i]) or ""
  rows[#rows + 1], bytes = { found[i], found[i + 1], record }, bytes + #record
  if bytes >= 4 * 1024 * 1024 then break end
end
return rows
