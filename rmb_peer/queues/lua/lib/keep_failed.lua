-- Keeps a durable one-way message whose worker responds with an error, since its sender may have no copy.
-- See `durable/failed_copies.py`.
local function keep_failed(request, response, queue)
  local uid, twin = request:match('^{"ver":1,"ref":"(%x+%-%x+%-8[%x-]+)","src":"(%d+)"')
  local fields_at = uid and request:find(',"sealed":', 1, true)
  local one_way_at = fields_at and request:find(',"one_way":true', fields_at, true)
  if not one_way_at or request:sub(fields_at, one_way_at):find(',"json":', 1, true) then return end
  local failure, name = cjson.decode(response).err, twin .. " " .. uid
  if type(failure) ~= "table" then return end
  local is_owed, copy_s = unpack(redis.call("HMGET", keys.OWED_PREFIX .. name, "request", "copy_s"))
  if copy_s then
    redis.call("SET", keys.FAILED_PREFIX .. name, request, "EX", copy_s)
  elseif not is_owed and not redis.call("ZSCORE", keys.CANCELLED, name) then -- such as a retried dead letter
    local text = tostring(failure.message)
    if #text > 1000 then text = text:sub(1, 247) .. "…" .. text:sub(-750) end -- a traceback names its error at its end
    local reason = "the worker failed, and the sender awaits no report: " .. text
    redis.call("XADD", keys.DEAD, "*", "kind", "unfinished", "reason", reason, "raw", request, "uid", uid,
      "list", queue, "group", "durable-response")
  end
end
