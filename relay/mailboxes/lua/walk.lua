-- Recounts a mailbox page by page while it remains in use.
-- KEYS: totals, mailbox, counters
-- ARGV: the counter field, the Unix second until which no other scan is needed ("" to continue a scan), maximum
--   entries, maximum bytes
-- Returns: 1 if the scan is complete, else 0; the page
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/counters.lua
despite_full()
local box, problem = open(KEYS[2], KEYS[3], ARGV[1])
if not box then return redis.error_reply(problem) end
local walk, page, size, complete = box.walk, {}, 0, 0
if ARGV[2] ~= '' then
  walk = {ms = 0, counter = 0, count = 0, bytes = 0}
  box.walk, box.earliest = walk, tonumber(ARGV[2])
end
if walk and box.count > 0 then
  local last = string.format('%.0f-%.0f', walk.ms, walk.counter)
  while #page < tonumber(ARGV[3]) and size < tonumber(ARGV[4]) do
    local found = redis.call('XRANGE', KEYS[2], '(' .. last, '+', 'COUNT', 1)
    if #found == 0 then complete = 1 break end
    page[#page + 1], last = found[1], found[1][1]
    local bytes = size_of(found[1][2])
    size, walk.count, walk.bytes = size + bytes, walk.count + 1, walk.bytes + bytes
  end
  local ms, counter = string.match(last, '^(%d+)%-(%d+)$')
  walk.ms, walk.counter = tonumber(ms), tonumber(counter)
  if complete == 1 then
    change(box, 0, walk.bytes - box.bytes)
    box.walk = nil
  end
else
  complete = 1
end
box.changed = true
save(KEYS[1])
return {complete, page}
