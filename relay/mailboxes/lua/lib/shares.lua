-- Sender quotas: counts each sender's usage per mailbox, per twin and in total. A payer is a name that is charged.
-- A mailbox's `shares` hash has a field `<id>` per entry (its payers) and a field `<name>` per payer (entries and bytes).
-- The totals hash has a field `$<name>` with the payer's bytes in all mailboxes, while total usage is high enough to
-- matter. A twin's counters have a field `$<name>` with entries, bytes and mailboxes.
-- payers_of: return the payers of a new entry, with their current usage
-- forget_shares: delete the global per-payer counts, and with them any accumulated errors
-- paid, unpaid: count an added or deleted entry
-- save_shares: write the changes; return whether there were any
--@include lib/counters.lua
local function payer_at(twin, name)
  twin.payers = twin.payers or {}
  if not twin.payers[name] then
    local count, bytes, mailboxes = string.match(redis.call('HGET', twin.key, '$' .. name) or '', '^(%d+) (%d+) (%d+)$')
    twin.payers[name] = { -- a stream that expired as a whole has left its payers counted
      count = math.min(tonumber(count or 0), twin.count), bytes = math.min(tonumber(bytes or 0), twin.bytes),
      mailboxes = math.min(tonumber(mailboxes or 0), twin.mailboxes)}
  end
  return twin.payers[name]
end

local function payer_in(box, name)
  local payer = box.payers[name]
  if payer then return payer end
  local count, bytes = string.match(redis.call('HGET', box.shares, name) or '', '^(%d+) (%d+)$')
  payer = {count = tonumber(count or 0), bytes = tonumber(bytes or 0), all = 0, at_twin = payer_at(box.twin, name)}
  payer.weight = string.sub(name, 1, 1) == 'r' and 2 or 1 -- another relay forwards for many senders
  box.payers[name] = payer
  return payer
end

local function forget_shares(sums)
  if redis.call('HLEN', sums) <= 2 then return end
  for _, field in ipairs(redis.call('HKEYS', sums)) do
    if string.sub(field, 1, 1) == '$' then redis.call('HDEL', sums, field) end
  end
end

local function payers_of(box, shares, names, sums)
  if names == '' then return {} end
  if not box.payers then
    box.shares, box.payers = shares, {}
    -- The mailbox is new, or another program changed it. After a needless write, a full Redis would accept the batch.
    if box.lives == 0 and redis.call('EXISTS', shares) == 1 then redis.call('DEL', shares) end
  end
  local payers = {}
  for name in string.gmatch(names, '%S+') do
    local payer = payer_in(box, name)
    payer.held = payer.held or sums and tonumber(redis.call('HGET', sums, '$' .. name) or 0) or 0
    payers[#payers + 1] = payer
  end
  return payers
end

local function change_payer(payer, count, bytes)
  local at_twin = payer.at_twin
  at_twin.count, at_twin.bytes = math.max(at_twin.count + count, 0), math.max(at_twin.bytes + bytes, 0)
  if payer.count == 0 or payer.count + count == 0 then at_twin.mailboxes = math.max(at_twin.mailboxes + count, 0) end
  payer.count, payer.bytes = math.max(payer.count + count, 0), math.max(payer.bytes + bytes, 0)
  payer.all, payer.changed = payer.all + bytes, true
end

local function paid(box, id, size, names, payers)
  if #payers == 0 then return end
  redis.call('HSET', box.shares, id, names)
  for _, payer in ipairs(payers) do change_payer(payer, 1, size) end
end

local function unpaid(box, shares, id, size)
  if box.payers == nil then
    box.shares, box.payers = shares, redis.call('EXISTS', shares) == 1 and {}
  end
  local names = box.payers and redis.call('HGET', shares, id)
  if not names then return end
  redis.call('HDEL', shares, id)
  for name in string.gmatch(names, '%S+') do change_payer(payer_in(box, name), -1, -size) end
end

local function save_shares(sums, now)
  local any = false
  for _, box in pairs(boxes) do
    for name, payer in pairs(box.payers or {}) do
      if payer.changed then
        any = true
        if payer.count > 0 then
          redis.pcall('HSET', box.shares, name, string.format('%d %d', payer.count, payer.bytes))
        else
          redis.pcall('HDEL', box.shares, name)
        end
        local at = payer.at_twin
        if at.count > 0 then
          redis.pcall('HSET', box.twin.key, '$' .. name, string.format('%d %d %d', at.count, at.bytes, at.mailboxes))
        else
          redis.pcall('HDEL', box.twin.key, '$' .. name)
        end
        if sums and payer.all ~= 0 and redis.call('HINCRBY', sums, '$' .. name, text(payer.all)) <= 0 then
          redis.call('HDEL', sums, '$' .. name)
        end
      end
    end
    if box.payers and now then redis.pcall('EXPIRE', box.shares, text(math.max(box.lives - now, 0) + LONGER)) end
  end
  return any
end
