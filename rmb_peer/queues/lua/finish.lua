-- Removes an entry from its worker's lease list and pushes the response, unless the request has an outcome.
-- KEYS: lease list, reply list, dead letters
-- ARGV: the entry or its SHA-1, the response or "", reason for a dead letter or "", dead letter group, the queue
-- Returns: 1, or 0 if the entry was already finished or cancelled, or was requeued and there is no response;
--   nil, without any change, if the lease list lacks the entry with that SHA-1
--@include lib/requeued.lua
--@include lib/keep_failed.lua
local SMALL_BYTES, FINISHED = 1024, "finished"

-- LREM writes its argument to the append-only file, so a large entry is first replaced, if the login may do that.
local function remove(list, entry)
  local index = #entry > SMALL_BYTES and redis.pcall("LPOS", list, entry, "RANK", -1)
  if type(index) == "number" then
    redis.call("LREM", list, -1, FINISHED) -- a full Redis accepts LSET only after another write
    if redis.pcall("LSET", list, index, FINISHED).ok then entry = FINISHED end
  end
  return redis.call("LREM", list, -1, entry) == 1
end

local ARGV = ARGV
if values.BY_DIGEST then
  local held = redis.pcall("LINDEX", KEYS[1], -1)
  if type(held) ~= "string" or redis.sha1hex(held) ~= ARGV[1] then return false end
  ARGV = { held, unpack(ARGV, 2) }
end
redis.call("LLEN", KEYS[2]) -- a key of a wrong type fails here, before anything is removed
redis.call("XLEN", KEYS[3])
if not remove(KEYS[1], ARGV[1]) then
  if ARGV[2] == "" or ARGV[2] == ARGV[1] then return 0 end
  local is_allowed, was_open = pcall(withdraw, leased_command(KEYS[1]), ARGV[1]) -- a login may lack a command
  if not (is_allowed and was_open) then return 0 end
  redis.pcall("DEL", tries_key(ARGV[1]))
end
if ARGV[2] == ARGV[1] and is_withdrawn(ARGV[1]) then return 1 end
if ARGV[2] ~= ARGV[1] and ARGV[1]:find('"retry_at":', 1, true) then redis.pcall("DEL", tries_key(ARGV[1])) end
local push = ARGV[2] == ARGV[1] and "RPUSH" or "LPUSH" -- an entry that is given back stays the next in its queue
if ARGV[2] ~= "" then redis.call(push, KEYS[2], ARGV[2]) end
if ARGV[3] ~= "" then
  redis.call("XADD", KEYS[3], "*", "kind", "unfinished", "reason", ARGV[3], "raw", ARGV[1], "list", ARGV[5],
    "group", ARGV[4])
else
  pcall(keep_failed, read_head(ARGV[1]), ARGV[2], ARGV[5]) -- the response may be no JSON, and a login may lack a key
end
return 1
