-- Deletes mailbox entries and updates the counters.
-- KEYS: totals; then per item: mailbox, counters, quotas
-- ARGV: per item the counter field, the number of ids, and the ids in ascending order
-- Returns: per item a string with 1 for each entry that existed and 0 for each that did not, or `!<error>`
--@include lib/counters.lua
--@include lib/shares.lua
local results, at = {}, 1
for i = 2, #KEYS, 3 do
  local name, number = ARGV[at], tonumber(ARGV[at + 1])
  local first = at + 2
  at = first + number
  local box, problem = open(KEYS[i], KEYS[i + 1], name, true)
  local found = number == 0 and {} or redis.pcall('XRANGE', KEYS[i], ARGV[first], ARGV[at - 1], 'COUNT', number)
  if not box or found['err'] then
    results[#results + 1] = '!' .. string.gsub(problem or found['err'], '%s', '\t')
  else
    local sizes, flags = {}, {}
    for _, entry in ipairs(found) do sizes[entry[1]] = size_of(entry[2]) end
    local all_seen, gone = #found < number, {'XDEL', KEYS[i]}
    for n = first, at - 1 do
      local id = ARGV[n]
      local size = sizes[id]
      if size == nil and not all_seen then
        local one = redis.call('XRANGE', KEYS[i], id, id)[1]
        size = one and size_of(one[2])
      end
      if size then
        unpaid(box, KEYS[i + 2], id, size)
        removed(box, id, size)
        gone[#gone + 1] = id
        if #gone == 1000 then
          redis.call(unpack(gone))
          gone = {'XDEL', KEYS[i]}
        end
      end
      sizes[id] = false
      flags[#flags + 1] = size and '1' or '0'
    end
    if #gone > 2 then redis.call(unpack(gone)) end
    results[#results + 1] = table.concat(flags)
  end
end
save_shares(KEYS[1] ~= KEYS[3] and KEYS[1])
save(KEYS[1])
return results
