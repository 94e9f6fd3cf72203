-- `retry` for a slot of the SDK.
-- KEYS: lease list
--@include lib/retry.lua
local function with_cause(response, cause)
  local is_error, changed = pcall(function()
    local fields = cjson.decode(response)
    fields.err.message = fields.err.message .. " (not retried: " .. cause .. ")"
    return cjson.encode(fields)
  end)
  return is_error and changed or response
end

local published = redis.pcall("GETRANGE", keys.WORKER_SCRIPT, 0, 63) -- the user may lack the right to read it
if type(published) == "string" and published ~= "" and not published:find(values.CAN_RETRY, 1, true) then
  return with_cause(ARGV[2], "upgrade the worker's gateway to 0.11.0")
end
return retry(KEYS[1], ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]))
