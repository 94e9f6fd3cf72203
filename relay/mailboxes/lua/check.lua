-- Repairs the counters of one twin's mailboxes, and finds the mailboxes that are due for an expiry scan.
-- KEYS: totals, counters, mailboxes
-- ARGV: Unix second, the counter fields
-- Returns: the indexes of the due mailboxes, from 1
--@include lib/counters.lua
local due, now = {}, tonumber(ARGV[1])
local AHEAD = 7200 -- twice the longest scan interval: a later time was written under a clock that was ahead
for i = 3, #KEYS do
  local box = open(KEYS[i], KEYS[2], ARGV[i - 1])
  if box and box.count > 0 and (box.earliest <= now or box.earliest > now + AHEAD) then due[#due + 1] = i - 2 end
end
save(KEYS[1])
return due
