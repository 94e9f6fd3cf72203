-- Appends a batch of envelopes to an outbox. Idempotent: a retried batch returns its first result; an older one is rejected.
-- KEYS: stream, state, marker, lease; without a cluster also the set of all outboxes and the global quota hash
-- ARGV: batch id, process, relay, channel, maximum entries, maximum bytes, TTL of the keys, TTL of the marker (seconds),
--       overhead per entry in bytes, 1 to reject everything after the first entry that does not fit, the per-sender
--       quota (entries and bytes in this outbox, then in all); then envelope, expiry, tried relays and payers per entry
-- Returns: the batch id, and per entry the new length and its id, or `count`, `bytes`, `share` or `!<error>`
--@include lib/shares.lua
local last = redis.call('GET', KEYS[3])
if last and string.find(last, ARGV[1] .. ' ', 1, true) == 1 then return last end
-- A call that timed out can still arrive after a later one. Batches moved from a mailbox have no plain number.
local number, last_number = tonumber(ARGV[1]), last and tonumber(string.match(last, '^(%d+) ') or '')
if number and last_number and number < last_number then return redis.error_reply('ERR late batch') end
local count = redis.call('XLEN', KEYS[1])
local bytes = count == 0 and 0 or tonumber(redis.call('HGET', KEYS[2], 'bytes') or '0')
local results = {ARGV[1]}
local strict, full = ARGV[10] == '1', nil
for i = 15, #ARGV, 4 do
  local size = #ARGV[i] + tonumber(ARGV[9])
  if full then
    results[#results + 1] = full
  elseif count + 1 > tonumber(ARGV[5]) then
    results[#results + 1] = 'count'
  elseif bytes + size > tonumber(ARGV[6]) then
    results[#results + 1] = 'bytes'
  elseif over_share(KEYS[2], KEYS[6], ARGV[i + 3], size, ARGV, math.max(count / ARGV[5], bytes / ARGV[6])) then
    results[#results + 1] = 'share'
  else
    local entry = {'XADD', KEYS[1], '*', '_', ARGV[i], 'x', ARGV[i + 1]}
    if ARGV[i + 2] ~= '' then entry[8], entry[9] = 't', ARGV[i + 2] end
    if ARGV[i + 3] ~= '' then entry[#entry + 1], entry[#entry + 2] = 's', ARGV[i + 3] end
    local added = redis.pcall(unpack(entry))
    if type(added) == 'table' then
      results[#results + 1] = '!' .. string.gsub(added['err'], '%s', '\t')
    else
      count, bytes = count + 1, bytes + size
      charge(KEYS[2], KEYS[6], ARGV[i + 3], 1, size)
      results[#results + 1] = count .. ':' .. added
    end
  end
  if strict and not string.match(results[#results], '^%d+:') then full = results[#results] end
end
redis.pcall('HSET', KEYS[2], 'bytes', bytes)
redis.call('EXPIRE', KEYS[1], ARGV[7])
redis.call('EXPIRE', KEYS[2], ARGV[7])
if KEYS[5] then redis.pcall('SADD', KEYS[5], ARGV[3]) end
if redis.call('GET', KEYS[4]) ~= ARGV[2] then redis.call('PUBLISH', ARGV[4], ARGV[3]) end
local result = table.concat(results, ' ')
redis.pcall('SET', KEYS[3], result, 'EX', ARGV[8])
return result
