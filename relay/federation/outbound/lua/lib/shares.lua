-- Per-sender quota accounting. Fields `$<payer>` hold entries and bytes, in the outbox's state hash and, without a
-- cluster, in a global hash. `names` is a space-separated list of payers. A last name `>twin` counts the
-- entries for that destination, and has no quota. With 21 digits, it counts a flow to a partner. A flow has a small
-- quota while the outbox is nearly full, or all outboxes of the partner together, which the name `!` says.
local function counted(key, name)
  local count, bytes = string.match(redis.call('HGET', key, '$' .. name) or '', '^(%d+) (%d+)$')
  return tonumber(count or 0), tonumber(bytes or 0)
end

local function charge(state, all, names, count, size)
  for name in string.gmatch(names, '%S+') do
    for _, key in ipairs({state, all}) do
      local now, bytes = counted(key, name)
      if now + count > 0 then
        redis.call('HSET', key, '$' .. name, string.format('%d %d', now + count, math.max(bytes + size, 0)))
      else
        redis.call('HDEL', key, '$' .. name)
      end
    end
  end
end

-- limits: indexes 5 and 6 hold the outbox's limits; 11 to 14 hold the entry and byte quotas for one outbox and for all
local function over_share(state, all, names, size, limits, filled)
  local flow = string.match(names, '>%d+$') or ''
  if #flow == 22 and (filled >= 0.9 or string.find(names, '! >', 1, true)) then
    local count, bytes = counted(state, flow)
    if count >= limits[5] / 64 or bytes + size > limits[6] / 64 then return true end
  end
  for name in string.gmatch((string.gsub(names, '!? ?>%d+$', '')), '%S+') do
    local count, bytes = counted(state, name)
    if count > 0 and (count >= tonumber(limits[11]) or bytes + size > tonumber(limits[12])) then return true end
    if all then
      count, bytes = counted(all, name)
      if count >= tonumber(limits[13]) or bytes + size > tonumber(limits[14]) then return true end
    end
  end
  return false
end
