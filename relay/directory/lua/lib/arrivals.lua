-- Defines `note_arrival`, which keeps the notes that arrivals.py reads.
-- KEYS, ARGV: as in merging.lua. Only this relay's writer gives a number of merges.
local arrivals, VALUES_MAX, HISTORY_VALUES_MAX = KEYS[20], 8, 3
local clock = redis.call('TIME')
local now_us = string.format('%s%06d', clock[1], clock[2])
local takes_notes = redis.call('HEXISTS', KEYS[19], 'found') == 0  -- with px, the key cannot be replaced

-- Deletes the value that was held for the shortest time, but not the first, the present or the latest own one.
local function thin(notes)
    local shortest, least, has_own = nil, math.huge, notes[#notes][3] == 'own'
    for at = #notes - 1, 2, -1 do
        local from, to, origin = unpack(notes[at])
        if origin == 'own' and not has_own then
            has_own = true
        elseif to - from < least then
            shortest, least = at, to - from
        end
    end
    table.remove(notes, shortest)
end

local function note_arrival(place, order, json, old_order, old_json)
    if not takes_notes then return end
    redis.call('HSETNX', arrivals, 'start', redis.call('EXISTS', entries) == 1 and now_us or 0)
    local origin, value = ARGV[1] == '' and 'received' or 'own', cjson.decode(json).value
    local old_value = old_json and cjson.decode(old_json).value
    if origin == 'received' and value == old_value then return end
    local notes = cjson.decode(redis.call('HGET', arrivals, place) or '[]')
    if old_value and (notes[#notes] or {})[5] ~= old_value then
        notes[#notes + 1] = {(notes[#notes] or {'0'})[1], '0', 'unknown', old_order:sub(1, 24), old_value}
    end
    if #notes > 0 then notes[#notes][2] = now_us end
    notes[#notes + 1] = {now_us, '0', origin, order:sub(1, 24), value}
    while #notes > (place:find('^history') and HISTORY_VALUES_MAX or VALUES_MAX) do thin(notes) end
    redis.call('HSET', arrivals, place, cjson.encode(notes))
end
