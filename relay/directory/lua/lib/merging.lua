-- Adds verified entries to the directory, each if it wins over the one in its place (`facts.wins`).
-- KEYS: as in projection.lua, then feed, digests, labels, state, arrivals
-- ARGV: the number of merges that the caller has seen, or nothing to merge in any case; ORDER=RANK of new and
--   stored entries (2 if missing), separated by spaces; the generation and the key that has signed the entries, in hex,
--   or nothing for the network key; then for each entry its
--   channel, its key, its order (version and signature, in hex), its labels, its JSON and its effect on the
--   registry (labels and effect are words, separated by spaces)
-- Returns: for each added entry its position in ARGV (from 1) and the JSON that it replaced; false after a conflict;
--   the stored generation if it is another; `later` if the directory is void
--@include lib/projection.lua
--@include lib/arrivals.lua
local function merge()
    local feed, digests, labels, state = unpack(KEYS, 16)
    local MODULUS = values.MODULUS
    if redis.call('HEXISTS', state, 'later') == 1 then return 'later' end
    local present = redis.call('HGET', state, 'generation') or ''
    if present ~= ARGV[3] then return present end
    if ARGV[1] ~= '' and ARGV[1] ~= (redis.call('HGET', state, 'merges') or '0') then return false end

    local function checksum(order) return tonumber(order:sub(27, 32), 16) * 2 ^ 24 + tonumber(order:sub(33, 38), 16) end

    local ranks = {}
    for order, rank in ARGV[2]:gmatch('(%x+)=(%d)') do ranks[order] = tonumber(rank) end

    local function wins(order, other)
        local lead = (ranks[order] or 2) - (ranks[other] or 2)
        if lead ~= 0 then return lead > 0 end
        return is_after(order, other)
    end

    -- Two processes may get different recovery keys at once. The first one stays.
    local function keeps_pin(recovery)
        if not recovery then return true end
        redis.call('HSETNX', state, 'recovery', recovery)
        return redis.call('HGET', state, 'recovery') == recovery
    end

    local added, latest = {}, redis.call('HGET', state, 'latest') or ''
    for at = 4, #ARGV, 6 do
        local channel, key, order, terms, json, effect = unpack(ARGV, at, at + 5)
        local place = channel .. ' ' .. key
        local old_order, old_number, old_json = (redis.call('HGET', entries, place) or ''):match('^(%x+) (%x+) (.*)$')
        if (not old_order or wins(order, old_order)) and keeps_pin(effect:match('^pin (%x+)')) then
            local number = string.format('%016x', redis.call('INCR', last_change))
            local digest = tonumber(redis.call('HGET', digests, channel) or '0') + checksum(order)
            if old_order then
                digest = digest - checksum(old_order)
                redis.call('ZREM', feed, channel .. ' ' .. old_number .. ' ' .. key, '* ' .. old_number .. ' ' .. place)
            end
            note_arrival(place, order, json, old_order, old_json)
            redis.call('HSET', entries, place, order .. ' ' .. number .. ' ' .. json)
            redis.call('ZADD', feed, 0, channel .. ' ' .. number .. ' ' .. key, 0, '* ' .. number .. ' ' .. place)
            redis.call('HSET', digests, channel, string.format('%.0f', digest % MODULUS))
            for term in terms:gmatch('%S+') do redis.call('ZADD', labels, 0, term .. ' ' .. place) end
            if ranks[order] ~= 0 and is_after(order:sub(1, 24), latest) then latest = order:sub(1, 24) end
            local words = {}
            for word in effect:gmatch('%S+') do words[#words + 1] = word end
            if project[words[1]] then project[words[1]](words[2], order, unpack(words, 3)) end
            added[#added + 1] = {(at + 2) / 6, old_json or ''}
        end
    end
    if #added > 0 then
        redis.call('HSET', state, 'latest', latest)
        redis.call('HINCRBY', state, 'merges', 1)
    end
    return added
end
