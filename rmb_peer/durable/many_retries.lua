-- Returns 1 if the waiting retries exceed a limit. They are in no service's list, so no quota counts them.
-- KEYS: retry set
-- ARGV: the limits on their number and on their bytes
local count = tonumber(redis.pcall("ZCARD", KEYS[1])) or 0
local bytes = count > 0 and tonumber(redis.pcall("MEMORY", "USAGE", KEYS[1], "SAMPLES", 1000)) or 0
return (count >= tonumber(ARGV[1]) or bytes > tonumber(ARGV[2])) and 1 or 0
