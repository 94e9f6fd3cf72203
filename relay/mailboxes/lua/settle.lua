-- Schedules a mailbox's next scan, unless an entry appended during the last scan needs an earlier one.
-- KEYS: totals, mailbox, counters
-- ARGV: the counter field, Unix second of the next scan
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/counters.lua
despite_full()
local box = open(KEYS[2], KEYS[3], ARGV[1])
if box and box.count > 0 and tonumber(ARGV[2]) < box.earliest then
  box.earliest, box.changed = tonumber(ARGV[2]), true
end
save(KEYS[1])
return 0
