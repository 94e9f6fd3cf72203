-- Describes a list whose oldest and newest entries are responses, and deletes it if it is unchanged.
-- A list with an expiry is never deleted, and is described only if it holds the parts of a stream.
-- ARGV: the list, the state in which it is deleted or ""
-- Returns: its length, the digest of its oldest entry, and its state ("" with an expiry); nil for any other key
local list = ARGV[1]
local function response_at(index)
  local entry = redis.pcall("LINDEX", list, index)
  if type(entry) ~= "string" or not entry:find('^{"ver":1,"ref":"?[^"]*"?,"dat":"') then return nil end
  return entry:find('","src":"', 1, true) and entry
end

local oldest, expires = response_at(-1), redis.pcall("TTL", list) ~= -1
if oldest and expires and not oldest:find(',"part":', 1, true) then return nil end
local newest = oldest and response_at(0)
if not newest or newest:find(',"part":%d+,"more":true') then return nil end -- an open stream has its own timeout
local length, digest = redis.call("LLEN", list), redis.sha1hex(oldest)
if expires then return { length, digest, "" } end
local state = redis.sha1hex(length .. digest .. newest)
if state == ARGV[2] then redis.call("UNLINK", list) end
return { length, digest, state }
