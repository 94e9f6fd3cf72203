-- Joins the writes to one key into one command, because a command costs a script far more than an argument.
-- Include this first, since it replaces `redis`, and pass the script to `run`. Inside, a write that waits cannot be
-- told from one that is done:
-- * the first one to a key or counter is done at once, so a key of a wrong type fails as early as ever;
-- * `redis.call` and `redis.pcall` first do those that wait for their first key;
-- * the rest is done when the script returns or fails.
local real, waiting, WORDS_MAX = redis, {}, 1000 -- by key: the words of a command, or a hash's counters by field

local function write(key)
  local words = waiting[key]
  waiting[key] = nil
  if words[1] then return words[3] and real.call(unpack(words)) end
  for field, counter in pairs(words) do
    if counter.value ~= counter.stored then real.call("HINCRBY", key, field, counter.value - counter.stored) end
  end
end

local function after_writes(call)
  return function(...)
    local _, key = ...
    if waiting[key] then write(key) end
    return call(...)
  end
end

local redis = setmetatable({ call = after_writes(real.call), pcall = after_writes(real.pcall) }, { __index = real })

-- Does ZREM with one member, or ZADD with one score and member.
local function later(command, key, first, second)
  local words = waiting[key]
  if words and words[1] == command and #words < WORDS_MAX then
    words[#words + 1] = first
    words[#words + 1] = second
  else
    redis.call(unpack({ command, key, first, second }))
    waiting[key] = { command, key }
  end
end

-- Does HINCRBY, and returns the new value.
local function increase(key, field, amount)
  local counters = waiting[key] or {}
  local counter = counters[field]
  if counter then
    counter.value = counter.value + amount
    return counter.value
  end
  local value = real.call("HINCRBY", key, field, amount)
  waiting[key], counters[field] = counters, { value = value, stored = value }
  return value
end

local function run(script)
  local is_done, result = xpcall(script, function(problem) return problem end) -- `pcall` would lose an error's code
  for key in pairs(waiting) do write(key) end -- also after an error, since Redis keeps the earlier writes
  if not is_done then error(result, 0) end
  return result
end
