-- Renews a key that has the expected value; see `Renewal` in `heartbeats.py`.
-- ARGV: the value, its lifetime in milliseconds, the last reply
--@include lib/file_state.lua
local key, life_ms = KEYS[1], ARGV[2]
if redis.pcall('GET', key) ~= ARGV[1] then
  local left_ms = redis.call('PTTL', key)
  if left_ms > values.RESTORED_MS then
    redis.call('PEXPIRE', key, life_ms)
  elseif left_ms > life_ms + 60000 then -- the clock was set back
    redis.call('PEXPIRE', key, life_ms + 60000)
  end
  return false
end
local file = file_state()
local function stamp() return file .. ' ' .. redis.call('PEXPIRETIME', key) end
if file and stamp() ~= ARGV[3] then
  redis.set_repl(redis.REPL_AOF)
  redis.call('PEXPIRE', key, values.KEPT_MS)
end
write(not file, 'PEXPIRE', key, life_ms)
return file and stamp() or ''
