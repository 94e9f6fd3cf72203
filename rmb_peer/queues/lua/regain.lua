-- Gives a requeued request back to the SDK worker that is still running it, unless another worker has taken it.
-- KEYS: lease list
-- ARGV: the request, its command
-- Returns: "held"; "shared" if another worker has it; "ended" if it has an outcome or was cancelled
--@include lib/attempts.lua
--@include lib/requeued.lua
local request, command = ARGV[1], ARGV[2]
local function holds(lease) return redis.pcall("LINDEX", lease, -1) == request end
if holds(KEYS[1]) then return "held" end
if not has_had_worker(request) then return "ended" end
if withdraw_waiting(command, request) then
  redis.call("LPUSH", KEYS[1], request)
  redis.pcall("DECR", tries_key(request)) -- that attempt has not failed
  return "held"
end
return any_lease(command, holds) and "shared" or "ended"
