-- Checks a request that has expired by an SDK service's clock.
-- ARGV: the request
-- Returns: "valid" by the gateway's rule; "overdue" for an expired durable message that OVERDUE can take;
--   or else "expired", also if the gateway has no such rule
--@include lib/expiry.lua
local is_known, state = pcall(function()
  if redis.pcall("EXISTS", keys.WORKER_SCRIPT) == 0 then return end -- the user may lack the right to read it
  local request = read_expiry(ARGV[1])
  if not request then return end
  if request.ends == math.huge or request.ends > (gateway_time() or request.ends) then return "valid" end
  if request.is_durable and redis.call("LLEN", keys.OVERDUE) then return "overdue" end
end)
return is_known and state or "expired"
