-- Corrects the counters of mailboxes of one twin, and finds those that have to be looked through.
-- KEYS: sums, counters, mailboxes
-- ARGV: Unix second, names of the fields
-- Returns: places of those mailboxes, from 1
local due, now = {}, tonumber(ARGV[1])
local AHEAD = 7200 -- twice the longest pause between two reads: a later time was written under a clock that was ahead
for i = 3, #KEYS do
  local box = open(KEYS[i], KEYS[2], ARGV[i - 1])
  if box and box.count > 0 and (box.earliest <= now or box.earliest > now + AHEAD) then due[#due + 1] = i - 2 end
end
save(KEYS[1])
return due
