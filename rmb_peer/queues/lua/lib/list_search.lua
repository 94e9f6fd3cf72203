-- Removes requests from the places where they wait or run. One call reads a bounded part of them.
-- `selects(entry, offset of its JSON, key)` says which, and adds to the table `found`.
-- KEYS: one for the script, retry set
-- ARGV: entry limit, byte limit, index to start at, the kind of place, then for
--   "list": a service's list, which is read from its newest entry, so that pushes and pops hide no entry;
--   "leases": lease lists, whose newest entry is read;
--   "later": optionally the only command to look at; the retry set is read from its end
-- Returns: `found`, whose first element is the index to continue at, or -1 at the end
local function search(selects, found)
  local LATER, REMOVAL_ENTRIES = KEYS[2], 10 -- a removal walks its list, and counts as several reads
  local entries_left, bytes_left, at, kind = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[4]

  local function remove_from(list, index)
    local entry = redis.pcall("LINDEX", list, index)
    if type(entry) ~= "string" then return nil, false end
    if not selects(entry, 1, list) then return entry, false end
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
      local is_wanted = last and (not ARGV[5] or entry:sub(last + 1, last + command_bytes) == ARGV[5])
      removed = is_wanted and selects(entry, last + command_bytes + 1, LATER)
      if removed then redis.call("ZREMRANGEBYRANK", LATER, -1 - at, -1 - at) end -- ZREM would write the payload again
    end
    if not entry then return found end
    if not removed then at = at + 1 end
    entries_left, bytes_left = entries_left - (removed and REMOVAL_ENTRIES or 1), bytes_left - #entry
  end
  found[1] = at
  return found
end
