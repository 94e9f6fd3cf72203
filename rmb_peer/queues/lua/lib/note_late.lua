-- Notes that a slot's handler goes on after its response, if its message has a key or file. See `UNENDED` in `keys.py`.
--@include lib/entry.lua
local function note_late(lease, request)
  local head = read_head(request)
  if not head or head.source ~= head.twin then return end
  local uid, twin = head.uid, head.twin
  local stem, noted_uid = (redis.call("HGET", keys.UNENDED, lease) or ""):match("^%d+ (%x+) (%S+) ")
  if noted_uid ~= uid then stem = redis.call("HGET", keys.OWED_PREFIX .. head.name, "stem") end
  if not stem and request:find(',"file":{"path":', 1, true) then stem = redis.sha1hex(uid) end
  if stem then redis.call("HSET", keys.UNENDED, lease, table.concat({ twin, stem, uid, "" }, " ")) end
end
