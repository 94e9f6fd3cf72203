-- Removes cancelled requests from the places where they wait or run. One call reads a bounded part of them.
-- KEYS: cancelled requests, retry set
-- ARGV: entry limit, byte limit, index to start at, the kind of place, then for
--   "list": a service's list, which is read from its newest entry, so that pushes and pops hide no entry;
--   "leases": lease lists, whose newest entry is read;
--   "later": nothing; the retry set is read from its end
-- Returns: the index to continue at, or -1 at the end; then for each removed entry: "<src> <uid>", its size
local CANCELLED, LATER = KEYS[1], KEYS[2]
local entries_left, bytes_left, at, kind = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[4]
local HEAD_BYTES, REMOVAL_ENTRIES = 512, 10 -- a removal walks its list, and counts as several reads
local OWED, KNOWN_KEYS, KEY_USES = "rmb:durable:owed:", "rmb:durable:keys:", "rmb:durable:key-uses:" -- `durable/keys.py`
local found = { -1 }

-- Returns whether an entry is cancelled, and then records its removal, which is left to the caller.
-- The gateway writes these fields first, so the rest of the entry need not be parsed.
local function is_cancelled(entry, from)
  local uid, source = entry:sub(from, from + HEAD_BYTES):match('^{"ver":1,"ref":"([^"]*)","src":"([^"]*)"')
  if not uid or not redis.call("ZSCORE", CANCELLED, source .. " " .. uid) then return false end
  found[#found + 1] = source .. " " .. uid
  found[#found + 1] = #entry - from + 1
  entries_left = entries_left - REMOVAL_ENTRIES
  -- A waiting durable message's idempotency key is freed with its removal, so that a crash cannot leave it taken.
  local key = kind ~= "leases" and redis.call("HGET", OWED .. source .. " " .. uid, "key")
  if key then
    redis.call("ZREM", KNOWN_KEYS .. source, key)
    redis.call("HDEL", KEY_USES .. source, key)
  end
  return true
end

local function remove_from(list, index)
  local entry = redis.pcall("LINDEX", list, index)
  if type(entry) ~= "string" then return nil, false end
  if not is_cancelled(entry, 1) then return entry, false end
  redis.call("LSET", list, index, "cancelled") -- Redis cannot remove by index
  redis.call("LREM", list, 1, "cancelled")
  return entry, true
end

while entries_left > 0 and bytes_left > 0 do
  local entry, removed
  if kind == "list" then
    entry, removed = remove_from(ARGV[5], at)
  elseif kind == "leases" then
    entry = ARGV[5 + at] and (remove_from(ARGV[5 + at], 0) or "")
  else
    entry = redis.call("ZREVRANGE", LATER, at, at)[1]
    local _, last, command_bytes = (entry or ""):find("^%d+:(%d+):")
    removed = last and is_cancelled(entry, last + command_bytes + 1) and redis.call("ZREM", LATER, entry)
  end
  if not entry then return found end
  if not removed then at = at + 1 end
  entries_left, bytes_left = entries_left - 1, bytes_left - #entry
end
found[1] = at
return found
