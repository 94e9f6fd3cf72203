-- Part of the append script: notifies the process of a connected session about appends by another process.
-- tell: call after each append; returns the suffix for its result: `-<registration>-<foreign>` if the session
--   is connected to the appending process, else ""
-- publish: publishes the notifications; call last
local told, same = {}, {}
local function tell(key, field, owner, process)
  if same[owner] then return same[owner] end
  local at = redis.pcall('HGET', key, field)
  local there, registration, foreign
  if type(at) == 'string' then there, registration, foreign = string.match(at, '^(.*):(%d+):(%d+)$') end
  if not there or there == process then
    same[owner] = there and '-' .. registration .. '-' .. foreign or ''
    return same[owner]
  end
  foreign = string.format('%d', tonumber(foreign) + 1)
  redis.pcall('HSET', key, field, there .. ':' .. registration .. ':' .. foreign)
  told[there .. ' ' .. owner] = {'relay.process.' .. there, 'more ' .. registration .. ' ' .. foreign .. ' ' .. owner}
  return ''
end
local function publish()
  for _, news in pairs(told) do redis.pcall('PUBLISH', news[1], news[2]) end
end
