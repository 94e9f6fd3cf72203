-- Mailbox counters, for every script that changes a mailbox (see DESIGN.md).
-- open: return a mailbox with its counters, corrected by the stream's length; or nil and the Redis error
-- change, removed: count added entries, or one deleted entry
-- save: write the counters of all opened mailboxes, and the global totals
local NEVER, LONGER = 99999999999, values.LONGER_S
local twins, boxes, sums_count, sums_bytes = {}, {}, 0, 0

-- Half the cost of '%.0f', which is still needed for the parts of an id, because they may use all 64 bits.
local function text(number) return string.format('%d', number) end

local function change(box, count, bytes)
  local before, twin = box.count, box.twin
  count = math.max(count, -before)
  box.count = before + count
  if box.count == 0 or box.bytes + bytes < 0 then bytes = -box.bytes end
  box.bytes = box.bytes + bytes
  twin.count, twin.bytes = twin.count + count, twin.bytes + bytes
  sums_count, sums_bytes = sums_count + count, sums_bytes + bytes
  if before == 0 and box.count > 0 then twin.mailboxes = twin.mailboxes + 1 end
  if before > 0 and box.count == 0 then twin.mailboxes, box.earliest, box.walk = twin.mailboxes - 1, NEVER, nil end
  box.changed = true
end

local function open(key, stored, name, unchecked)
  local box = boxes[key]
  if box then return box end
  local length = not unchecked and redis.pcall('XLEN', key)
  if type(length) == 'table' then return nil, length['err'] end
  local twin = twins[stored]
  local found
  if twin then
    found = redis.pcall('HGET', stored, name)
    if type(found) == 'table' then return nil, found['err'] end
  else
    local both = redis.pcall('HMGET', stored, 't', name)
    if both['err'] then return nil, both['err'] end
    local count, bytes, mailboxes = string.match(both[1] or '', '^(%d+) (%d+) (%d+)$')
    twin = {key = stored, boxes = {}, count = tonumber(count or 0), bytes = tonumber(bytes or 0)}
    twin.mailboxes = tonumber(mailboxes or 0)
    twins[stored], found = twin, both[2]
  end
  box = {key = key, name = name, twin = twin, known = found, count = 0, bytes = 0, earliest = NEVER, lives = 0}
  local ms, counter, walked, size
  if found then
    local count, bytes, earliest, lives, rest = string.match(found, '^(%d+) (%d+) (%d+) (%d+)(.*)$')
    box.count, box.bytes = tonumber(count), tonumber(bytes)
    box.earliest, box.lives = tonumber(earliest), tonumber(lives)
    if rest ~= '' then ms, counter, walked, size = string.match(rest, '^ (%d+)%-(%d+) (%d+) (%d+)$') end
  end
  if ms then
    box.walk = {ms = tonumber(ms), counter = tonumber(counter), count = tonumber(walked), bytes = tonumber(size)}
  end
  boxes[key], twin.boxes[#twin.boxes + 1] = box, box
  if length and box.count ~= length then
    local bytes_now = 0
    if box.count > 0 then bytes_now = math.floor(box.bytes * length / box.count) end
    change(box, length - box.count, bytes_now - box.bytes)
    box.walk, box.lives = nil, 0
    if length > 0 then box.earliest = 0 end
  end
  return box
end

local function removed(box, id, size)
  local walk = box.walk
  if walk then
    local ms, counter = string.match(id, '^(%d+)%-(%d+)$')
    ms, counter = tonumber(ms), tonumber(counter)
    if ms < walk.ms or (ms == walk.ms and counter <= walk.counter) then
      walk.count, walk.bytes = walk.count - 1, walk.bytes - size
    end
  end
  change(box, -1, -size)
end

local function size_of(fields)
  local size = 0
  for i = 2, #fields, 2 do size = size + #fields[i] end
  return size
end

local function save(sums)
  for stored, twin in pairs(twins) do
    local all = string.format('%d %d %d', twin.count, twin.bytes, twin.mailboxes)
    local set, changed = {'HSET', stored, 't', all}, false
    for _, box in ipairs(twin.boxes) do
      if box.changed then
        changed = true
        if box.count > 0 then
          local value = string.format('%d %d %d %d', box.count, box.bytes, box.earliest, box.lives)
          local walk = box.walk
          if walk then
            value = value .. string.format(' %.0f-%.0f %d %d', walk.ms, walk.counter, walk.count, walk.bytes)
          end
          set[#set + 1], set[#set + 2] = box.name, value
        elseif box.known and twin.mailboxes > 0 then
          redis.pcall('HDEL', stored, box.name)
        end
      end
    end
    if changed then
      if twin.mailboxes == 0 then redis.pcall('DEL', stored) else redis.pcall(unpack(set)) end
    end
  end
  if twins[sums] then return end -- a cluster: see usage_changes.py
  if sums_count ~= 0 then redis.pcall('HINCRBY', sums, 'n', text(sums_count)) end
  if sums_bytes ~= 0 then redis.pcall('HINCRBY', sums, 'b', text(sums_bytes)) end
end
