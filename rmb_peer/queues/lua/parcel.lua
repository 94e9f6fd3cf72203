-- Turns a string that was written in chunks into a one-element list, without passing it through a client, a script or the
-- append-only file. SORT is the only command that copies a string into a list.
-- KEYS: the string, a temporary list for its name, the target list
-- ARGV: the name, the SORT pattern that maps it to the string's key, the string's length, expiry of the list
-- Returns: 1, or 0 if Redis denies the SORT because the user may read only some keys
if redis.call("STRLEN", KEYS[1]) ~= tonumber(ARGV[3]) then
  return redis.error_reply("NOPARCEL what was written is gone")
end
redis.call("RPUSH", KEYS[2], ARGV[1])
local made = redis.pcall("SORT", KEYS[2], "BY", "nosort", "GET", ARGV[2], "STORE", KEYS[3])
redis.call("DEL", KEYS[1], KEYS[2])
if made ~= 1 then return 0 end
redis.call("EXPIRE", KEYS[3], ARGV[4])
return 1
