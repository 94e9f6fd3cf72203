-- Appends a batch of envelopes; a retried batch only returns its stored result, and an older one is rejected.
-- KEYS: result of the last batch, list of evicted entries, totals; then per mailbox: stream, counters, presence, quotas
-- ARGV: batch number, TTL of the result, the limits count, bytes, twin_count, twin_bytes, mailboxes and store,
--   1 for drop-oldest, maximum bytes to evict, Unix second, this process, the sender quotas: entries and bytes per
--   mailbox, total bytes, percent of a twin's limits; the other live processes (see `presence_tell.lua`);
--   then per mailbox: its counter field, its presence field, its owner;
--   then runs of items for one mailbox: the mailbox's index from 1, Unix second of the next expiry scan, minimum TTL
--   of the mailbox, 1 if its session is known to be connected, the payers, the number of items, their data.
--   Runs reduce the number of arguments: successive items are mostly alike, and each argument costs the client time.
-- Returns: batch number, number of evicted entries, then per item `<id>-<depth>`, `?<limit>` or `!<error>`; the result
--   of `tell` follows the depth
--@include lib/counters.lua
--@include lib/presence_tell.lua
--@include lib/shares.lua
local last = redis.call('GET', KEYS[1])
if last and string.find(last, ARGV[1] .. ' ', 1, true) == 1 then return last end
-- A call that timed out can still arrive after a later one, on its old connection.
if last and tonumber(string.match(last, '^%d+') or 0) > tonumber(ARGV[1]) then return redis.error_reply('ERR late batch') end
local count_max, bytes_max, twin_count_max = tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])
local twin_bytes_max, mailboxes_max, store_max = tonumber(ARGV[6]), tonumber(ARGV[7]), tonumber(ARGV[8])
local drop_oldest, dropped, dropped_bytes, dropped_max = ARGV[9] == '1', 0, 0, tonumber(ARGV[10])
local stored_now = tonumber(redis.call('HGET', KEYS[3], 'b') or 0)
local now, store_room = tonumber(ARGV[11]), store_max - stored_now
local share_count, share_bytes, share_store = tonumber(ARGV[13]), tonumber(ARGV[14]), tonumber(ARGV[15])
local results = {ARGV[1], ''}
-- Global sender quotas apply only from a 64th of the total limit. A cluster has no totals.
local all = KEYS[3] ~= KEYS[5] and stored_now * 64 >= store_max and KEYS[3]

local function fills_twin(box, size, payer)
  local has, part = payer.at_twin, ARGV[16] * payer.weight / 100
  if has.count == 0 then return false end
  if payer.count == 0 and box.name ~= 'm' and has.mailboxes >= mailboxes_max * part then return true end
  return has.count >= twin_count_max * part or has.bytes + size > twin_bytes_max * part
end

local function limit(box, size, present, payers)
  if box.count >= count_max then return 'count' end
  if box.bytes + size > bytes_max then return 'bytes' end
  local twin = box.twin
  if not present then
    if twin.count >= twin_count_max then return 'twin_count' end
    if twin.bytes + size > twin_bytes_max then return 'twin_bytes' end
    if box.count == 0 and box.name ~= 'm' and twin.mailboxes >= mailboxes_max then return 'mailboxes' end
  end
  -- Envelopes for offline sessions must not block connected ones, which may exceed the limit by an eighth.
  -- Half of that is reserved for sessions that keep up: errors for clients that never acknowledge count against no quota.
  local part = box.bytes > math.max(store_max / 1024, 4096) and 16 or 8
  if sums_bytes + size > store_room + (present and math.floor(store_max / part) or 0) then return 'store' end
  for _, payer in ipairs(payers) do
    local weight = payer.weight
    if not present then
      local fills = payer.count >= share_count * weight or payer.bytes + size > share_bytes * weight
      if payer.count > 0 and fills then return 'share' end
      if fills_twin(box, size, payer) then return 'twin_share' end
    end
    local holds = payer.held + payer.all + size
    -- The last eighth of the total is reserved for light senders, so that many senders together cannot fill it either.
    local little = sums_bytes + size <= store_room - store_max / 8 or holds <= store_max / 1024
    if all and (holds > share_store * weight or not little) then return 'store_share' end
  end
end

local function worth_it(box, size, why)
  local twin = box.twin
  if why == 'count' then return true end
  if size > bytes_max or why == 'mailboxes' or why == 'store' then return false end
  if why == 'share' or why == 'twin_share' or why == 'store_share' then return false end
  if why == 'twin_count' then return twin.count - box.count < twin_count_max end
  if why == 'twin_bytes' then return twin.bytes - box.bytes + size <= twin_bytes_max end
  return true
end

local at = 18 + 3 * (#KEYS - 3) / 4
while at <= #ARGV do
  local k, m = 4 * ARGV[at], 15 + 3 * ARGV[at]
  local expires, ttl, present, items = tonumber(ARGV[at + 1]), tonumber(ARGV[at + 2]), ARGV[at + 3] == '1', ARGV[at + 5]
  local names = ARGV[at + 4]
  at = at + 6
  local box, problem = open(KEYS[k], KEYS[k + 1], ARGV[m])
  present = present or elsewhere(KEYS[k + 2], ARGV[m + 1], ARGV[m + 2])
  -- A connected session is exempt from quotas, unless it stops reading: that must not bypass the global quotas.
  if box and present and not (all and box.twin.bytes > store_max / 1024) then names = '' end
  local payers = box and payers_of(box, KEYS[k + 3], names, all)
  for n = at, at + items - 1 do
    local data, result = ARGV[n], nil
    if box then
      local why = limit(box, #data, present, payers)
      while why and drop_oldest and box.count > 0 and dropped_bytes < dropped_max and worth_it(box, #data, why) do
        local oldest = redis.pcall('XRANGE', box.key, '-', '+', 'COUNT', 1)[1]
        if not oldest then break end
        local size = size_of(oldest[2])
        redis.call('XDEL', box.key, oldest[1])
        unpaid(box, KEYS[k + 3], oldest[1], size)
        removed(box, oldest[1], size)
        redis.pcall('RPUSH', KEYS[2], oldest[2][2] or '')
        dropped, dropped_bytes = dropped + 1, dropped_bytes + size
        why = limit(box, #data, present, payers)
      end
      if why then
        result = '?' .. why
      else
        local id = redis.pcall('XADD', box.key, '*', '_', data)
        if type(id) == 'table' then
          problem = id['err']
        else
          change(box, 1, #data)
          paid(box, id, #data, names, payers)
          result = id .. '-' .. text(box.count) .. tell(KEYS[k + 2], ARGV[m + 1], ARGV[m + 2])
          if expires < box.earliest then box.earliest = expires end
          box.ttl = math.max(box.ttl or 0, ttl)
        end
      end
    end
    results[#results + 1] = result or ('!' .. string.gsub(problem, '%s', '\t'))
  end
  at = at + items
end
for key, box in pairs(boxes) do
  if box.ttl and now + box.ttl > box.lives then
    box.lives = now + box.ttl + LONGER
    redis.call('EXPIRE', key, text(box.ttl + LONGER))
  elseif box.ttl and box.lives > now + box.ttl + 2 * LONGER then -- written for a longer life, or under a clock that was ahead
    local left = redis.call('TTL', key)
    if left >= 0 and left < box.ttl then
      box.lives = now + box.ttl + LONGER
      redis.call('EXPIRE', key, text(box.ttl + LONGER))
    end
  end
end
if save_shares(all, now) and not all and KEYS[3] ~= KEYS[5] then forget_shares(KEYS[3]) end
save(KEYS[3])
if dropped > 0 then redis.pcall('EXPIRE', KEYS[2], ARGV[2]) end
results[2] = text(dropped)
local result = table.concat(results, ' ')
redis.pcall('SET', KEYS[1], result, 'EX', ARGV[2])
publish()
return result
