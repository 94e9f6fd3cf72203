-- Identifies the requests that live workers hold.
-- KEYS: pairs of a lease list and its worker's heartbeat
-- Returns: for each pair, the SHA-1 of the start of the newest entry, which has its id; or ""
local digests = {}
for at = 1, #KEYS, 2 do
  local entry = redis.call("EXISTS", KEYS[at + 1]) == 1 and redis.pcall("LINDEX", KEYS[at], 0)
  digests[#digests + 1] = type(entry) == "string" and redis.sha1hex(entry:sub(1, 1024)) or ""
end
return digests
