-- Moves one dead letter back to its service's list.
-- ARGV: its id, the list, the hash of its owed report (which must exist) or ""
-- Returns: 1 if it was moved
--@include lib/dead_index.lua
dead.open()
local row = redis.call("XRANGE", keys.DEAD, ARGV[1], ARGV[1])[1]
if not row or (ARGV[3] ~= "" and redis.call("EXISTS", ARGV[3]) == 0) then return 0 end
if type(redis.pcall("LLEN", ARGV[2])) ~= "number" then return 0 end
if not dead.requeue(row, ARGV[2]) then return 0 end
if ARGV[3] ~= "" then redis.call("HDEL", ARGV[3], "withheld") end
dead.remove(ARGV[1])
dead.save()
return 1
