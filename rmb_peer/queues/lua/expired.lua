-- Checks a request that has expired by an SDK service's clock. It follows `expiry.lua`.
-- ARGV: the request
-- Returns: 0 if it is still valid by the gateway's rule; 1 if not, or if the gateway has no such rule
local is_known, is_valid = pcall(function()
  if redis.call("EXISTS", "rmb:worker-script") == 0 then return false end
  local ends = read(ARGV[1], 1).ends
  return ends == math.huge or ends > (gateway_time() or ends)
end)
return is_known and is_valid and 0 or 1
