-- Allocates an id without giving it to an account.
-- KEYS: last id, records, deleted keys
-- ARGV: largest id
-- Returns: the id, or 0 if there is none left
local last_id, records, deleted = unpack(KEYS)
if tonumber(redis.call('GET', last_id) or '0') >= tonumber(ARGV[1]) then return 0 end
local id
repeat
    id = redis.call('INCR', last_id)
until redis.call('HEXISTS', records, id) == 0 and redis.call('HEXISTS', deleted, id) == 0
return id
