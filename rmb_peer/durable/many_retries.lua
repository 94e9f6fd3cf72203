-- Returns the commands that must wait because of many retries. These are in no service's list, so no quota counts them.
-- KEYS: retry set
-- ARGV: the limits on their number and on their bytes, then the commands in question
local SAMPLES, STRETCH = 32, 1.5 -- commands with few retries continue up to this multiple of the limits
local count = tonumber(redis.pcall("ZCARD", KEYS[1])) or 0
if count == 0 then return {} end
local bytes = tonumber(redis.pcall("MEMORY", "USAGE", KEYS[1], "SAMPLES", 1000)) or 0
local fill = math.max(count / ARGV[1], bytes / ARGV[2])
if fill < 1 then return {} end

local failing, waiting = {}, {}
for index = 0, count - 1, math.ceil(count / SAMPLES) do
  local member = redis.call("ZRANGE", KEYS[1], index, index)[1]
  local length, first = member:match("^%d+:(%d+):()") -- `queues/lua/retry.lua`
  if length then failing[member:sub(first, first + length - 1)] = true end
end
for i = 3, #ARGV do
  if fill >= STRETCH or failing[ARGV[i]] then waiting[#waiting + 1] = ARGV[i] end
end
return waiting
