-- Moves one dead letter back to its service's list; it follows `dead_index.lua`.
-- ARGV: its id, the list, the hash of its owed report (which must exist) or ""
-- Returns: 1 if it was moved
local row = redis.call("XRANGE", DEAD, ARGV[1], ARGV[1])[1]
if not row or (ARGV[3] ~= "" and redis.call("EXISTS", ARGV[3]) == 0) then return 0 end
if type(redis.pcall("LLEN", ARGV[2])) ~= "number" then return 0 end
if not requeue(row, ARGV[2]) then return 0 end
if ARGV[3] ~= "" then redis.call("HDEL", ARGV[3], "withheld") end
remove(ARGV[1])
save()
return 1
