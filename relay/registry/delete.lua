-- Deletes a twin's record and its index entries.
-- KEYS: accounts, records, ids, changes, other keys, names, prekey marks, former names
-- ARGV: id
-- Returns: 1 if the record existed, else 0
local accounts, records, ids, changes, keys, names, marks, former_names = unpack(KEYS)
local record = redis.call('HGET', records, ARGV[1])
if not record then return 0 end
redis.call('HDEL', accounts, cjson.decode(record).account)
redis.call('HDEL', records, ARGV[1])
redis.call('HDEL', marks, ARGV[1])
redis.call('HDEL', former_names, ARGV[1])
redis.call('ZREM', ids, ARGV[1])
redis.call('ZREM', changes, ARGV[1])
for key in (redis.call('HGET', keys, ARGV[1]) or ''):gmatch('%x+') do
    if redis.call('HGET', keys, key) == ARGV[1] then redis.call('HDEL', keys, key) end
end
redis.call('HDEL', keys, ARGV[1])
local named = redis.call('HGET', names, ARGV[1])
if named then redis.call('HDEL', names, ARGV[1], cjson.decode(named).name) end
return 1
