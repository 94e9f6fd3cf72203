-- Defines `publish`, which records a twin's state and announces it on the change feed.
-- KEYS: exclusions, their ids, their changes, number of the last change, deleted keys, accounts, records
local exclusions, excluded_ids, exclusion_changes, last_change, deleted, accounts, records = unpack(KEYS)

local function publish(id, account, state)
    redis.call('HSET', exclusions, id, string.format('{"id":%s,"account":"%s","state":"%s"}', id, account, state))
    if state == 'active' then redis.call('ZREM', excluded_ids, id) else redis.call('ZADD', excluded_ids, id, id) end
    redis.call('ZADD', exclusion_changes, redis.call('INCR', last_change), id)
end
