-- Publishes that twins are suspended, or no longer. Deleted twins keep their state.
-- KEYS: as in exclusion.lua
-- ARGV: `suspended` or `active`, then the ids
-- Returns: the number of twins whose state has changed
--@include lib/exclusion.lua
local state, count = ARGV[1], 0
for at = 2, #ARGV do
    local id = ARGV[at]
    local before = redis.call('HGET', exclusions, id)
    before = before and cjson.decode(before).state or 'active'
    if before ~= state and before ~= 'deleted' then
        local record = redis.call('HGET', records, id)
        publish(id, record and cjson.decode(record).account or '', state)
        count = count + 1
    end
end
return count
