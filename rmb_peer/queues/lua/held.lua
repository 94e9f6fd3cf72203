-- Identifies the requests that live workers hold.
-- KEYS: pairs of a lease list and its worker's heartbeat
-- ARGV: optionally the prefix of the retry counters, so that each attempt at a request has its own digest.
--       Without it, requests with an open stream are left out.
-- Returns: for each pair, a digest of each entry, the oldest first; none if the worker is silent.
--          A digest is the SHA-1 of the entry's start, which has its id.
--@include lib/entry.lua
local ENTRIES_MAX, HEAD_BYTES = 16, 1024
local found, streams = {}, {}
if not ARGV[1] then
  for _, state in ipairs(redis.pcall("HVALS", keys.STREAMS_SENT)) do
    pcall(function() streams[cjson.decode(state)[2]] = true end)
  end
end
for at = 1, #KEYS, 2 do
  local one = {}
  for age = 1, redis.call("EXISTS", KEYS[at + 1]) * ENTRIES_MAX do
    local entry = redis.pcall("LINDEX", KEYS[at], -age)
    if type(entry) ~= "string" then break end
    local tries = ARGV[1] and redis.call("MGET", ARGV[1] .. redis.sha1hex(entry))[1] or ""
    local head = read_head(entry)
    if not (head and streams[head.uid]) then one[#one + 1] = redis.sha1hex(tries .. entry:sub(1, HEAD_BYTES)) end
  end
  found[#found + 1] = one
end
return found
