-- Leases the oldest request that is not from one of the given twins. One call reads a bounded part of the list.
-- KEYS: a service's list, lease list
-- ARGV: entry limit, byte limit, number of oldest entries to skip, then the twins, and partners as @acme
-- Returns: the request; or the number of entries to skip in the next call, which is 0 after the newest
--@include lib/entry.lua
local entries_left, bytes_left, skipped = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
if redis.pcall("EXISTS", keys.STOPPING) == 1 then return 0 end
local excluded = {}
for i = 4, #ARGV do excluded[ARGV[i]] = true end

local function partner_of(entry)
  local _, last = entry:find('"src_name":"', 1, true)
  return last and entry:match('^[^"@]*(@[^"]*)', last + 1) or ""
end

while entries_left > 0 and bytes_left > 0 do
  local entry = redis.call("LINDEX", KEYS[1], -1 - skipped)
  if not entry then return 0 end
  local head = read_head(entry)
  if head and head.twin and not excluded[head.twin] and not excluded[partner_of(entry)] then
    redis.call("LPUSH", KEYS[2], entry)
    redis.call("LREM", KEYS[1], -1, entry)
    return entry
  end
  skipped, entries_left, bytes_left = skipped + 1, entries_left - 1, bytes_left - #entry
end
return skipped
