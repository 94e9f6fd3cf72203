-- Removes requests from the places where they wait or run. One call reads a bounded part of them.
-- KEYS: any key, for `despite_full`
-- ARGV: entry limit, byte limit, index to start at, the kind of place, then for
--   "list": a list, which is read from its newest entry, so that pushes and pops hide no entry;
--   "leases": lease lists, whose newest entry is read;
--   "later": optionally the only command to look at; the retry set is read from its end
--@include lib/waiting.lua
local REMOVAL_ENTRIES = 10 -- a removal walks its list, and counts as several reads

-- `selects` gets the result of `request_in` and the place, and returns whether the entry leaves. It adds to `found`.
-- Returns `found`, whose first element is the index to continue at, or -1 at the end.
local function search(selects, found)
  local entries_left, bytes_left, at, kind = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[4]

  local function remove_from(list, index)
    local entry = redis.pcall("LINDEX", list, index)
    if type(entry) ~= "string" then return nil, false end
    if not selects(request_in(list, entry), list) then return entry, false end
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
      entry = redis.call("ZREVRANGE", keys.LATER, at, at)[1]
      local is_wanted = entry and (not ARGV[5] or read_member(entry) == ARGV[5])
      removed = is_wanted and selects(request_in(keys.LATER, entry), keys.LATER) and remove_rank(-1 - at)
    end
    if not entry then return found end
    if not removed then at = at + 1 end
    entries_left, bytes_left = entries_left - (removed and REMOVAL_ENTRIES or 1), bytes_left - #entry
  end
  found[1] = at
  return found
end
