-- Runs a script that changes mailboxes, and adds the change of the totals to its reply (`usage_changes.py`).
--@include lib/counters.lua
local function main()
--@body
end

local reply = main()
if type(reply) == 'table' and reply.err then return reply end
return {reply, sums_count, sums_bytes}
