-- Keeps a durable one-way message whose worker responds with an error, since its sender may have no copy.
-- See `durable/failed_copies.py`. `head` is the result of `read_head` for the request.
--@include lib/entry.lua
--@include lib/error_text.lua
local function keep_failed(head, response, queue)
  local may_be_durable = head and head.source == head.twin and head.uid:find("^%x+%-%x+%-8[%x-]+$")
  if not (may_be_durable and is_one_way(later_fields(head))) then return end
  local failure = cjson.decode(response).err
  if type(failure) ~= "table" then return end
  local is_owed, copy_s = unpack(redis.call("HMGET", keys.OWED_PREFIX .. head.name, "request", "copy_s"))
  if copy_s then
    redis.call("SET", keys.FAILED_PREFIX .. head.name, head.stored, "EX", copy_s)
  elseif not is_owed and not redis.call("ZSCORE", keys.CANCELLED, head.name) then -- such as a retried dead letter
    local reason = "the worker failed, and the sender awaits no report: " .. abridged(tostring(failure.message), 1000)
    redis.call("XADD", keys.DEAD, "*", "kind", "unfinished", "reason", reason, "raw", head.stored, "uid", head.uid,
      "list", queue, "group", keys.DEAD_RESPONSE)
  end
end
