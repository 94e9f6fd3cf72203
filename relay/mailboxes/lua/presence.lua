-- Registers, renews and removes the presence entries of one process's sessions.
-- KEYS: the twin's presence hash, for each action
-- ARGV: this process, TTL of an entry, the live processes; then per action: `enter`, `leave` or `check`,
--   the field, the registration number, the number of foreign entries seen, the owner
-- Returns: per action the number of foreign entries; -1 if the entry was missing and has been recreated; -2 if another
--   registration has replaced it
--@include rmb_peer/store/lua/lib/despite_full.lua
despite_full()
local process, seconds, living, results = ARGV[1], ARGV[2], ARGV[3], {}
local function sweep(key)
  local entries = redis.call('HGETALL', key)
  for i = 1, #entries, 2 do
    local there = string.match(entries[i + 1], '^(.*):%d+:%d+$')
    if not there or not string.find(living, there, 1, true) then redis.call('HDEL', key, entries[i]) end
  end
end
for i = 1, #KEYS do
  local a = 5 * i - 1
  local act, field, registration, seen, owner = ARGV[a], ARGV[a + 1], ARGV[a + 2], ARGV[a + 3], ARGV[a + 4]
  local mine = process .. ':' .. registration
  local at = redis.call('HGET', KEYS[i], field)
  local there, number, foreign
  if at then there, number, foreign = string.match(at, '^(.*):(%d+):(%d+)$') end
  if act == 'leave' then
    if there == process and number == registration then redis.call('HDEL', KEYS[i], field) end
    results[i] = 0
  elseif there == process and number == registration then
    redis.call('EXPIRE', KEYS[i], seconds)
    results[i] = tonumber(foreign)
  elseif act == 'check' and at then
    results[i] = -2
  else
    if not at and redis.call('HLEN', KEYS[i]) >= values.SWEPT_AT then sweep(KEYS[i]) end
    redis.call('HSET', KEYS[i], field, mine .. ':' .. seen)
    redis.call('EXPIRE', KEYS[i], seconds)
    if there and there ~= process then
      redis.call('PUBLISH', 'relay.process.' .. there, 'gone ' .. number .. ' 0 ' .. owner)
    end
    results[i] = (act == 'check') and -1 or tonumber(seen)
  end
end
return results
