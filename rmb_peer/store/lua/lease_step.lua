-- One step of a fenced lease; see `fenced_lease.py`.
local holder, step, token = ARGV[1], ARGV[2], ARGV[3]
redis.call('PERSIST', KEYS[2])  -- after a first write, Redis lets a script write even if its memory is full
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local current = redis.call('GET', KEYS[1])
local epoch, renewals = unpack(redis.call('HMGET', KEYS[2], 'epoch', 'renewals'))
epoch, renewals = tonumber(epoch) or 0, tonumber(renewals) or 0
local mine = current and string.sub(current, 1, #holder + 1) == holder .. '-'
local before = renewals
if step == 'acquire' and (mine or not current) then
  token = holder .. '-' .. string.format('%d', math.max(epoch + 1, tonumber(token) + 1, now))
  current, step = token, 'renew'
end
local own_epoch = string.sub(token, #holder + 2)
if step == 'renew' and (current == token or (not current and epoch <= tonumber(own_epoch))) then
  current = token
  redis.call('SET', KEYS[1], token, 'PX', ARGV[4])
  redis.call('HSET', KEYS[2], 'epoch', own_epoch)
  renewals = redis.call('HINCRBY', KEYS[2], 'renewals', 1)
elseif mine and step == 'release' and token ~= '' then
  current = token .. '-0'
  redis.call('SET', KEYS[1], current, 'PX', ARGV[4])
elseif mine and (step == 'release' or step == 'leave') then
  current = false
  redis.call('DEL', KEYS[1])
elseif current then
  local left = redis.call('PTTL', KEYS[1])  -- too long if Redis's clock was set back, or the key was restored
  if left < 0 or left > 2 * ARGV[4] then redis.call('PEXPIRE', KEYS[1], 2 * ARGV[4]) end
end
redis.call('HSET', KEYS[3], holder, string.format('%d ', now) .. ARGV[5])
redis.call('PEXPIRE', KEYS[3], values.FORGET_MS)
local members = redis.call('HGETALL', KEYS[3])
for i = 1, #members, 2 do
  local heard = tonumber(string.match(members[i + 1], '^%d+')) or 0
  if math.abs(now - heard) > values.FORGET_MS or (step == 'leave' and members[i] == holder) then
    redis.call('HDEL', KEYS[3], members[i])
  end
end
return {current or '', before, renewals, now, members}
