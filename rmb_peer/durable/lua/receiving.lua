-- Stores a batch of durable messages in order, atomically with the sender's position.
-- `receiving/batch_script.py` gives the `values`, and writes the arguments.
-- Returns: why it stopped (`Ack.Stop`), the number of keys evicted, `refunds`, then for each message that it processed
--   the result (`Ack.results`) and the length of its list, 1 if it was scheduled, or 0 if it was not stored now
--@include lib/replacing.lua
--@include rmb_peer/queues/lua/lib/waiting.lua
--@include rmb_peer/queues/lua/lib/unended.lua
local read_count = 0
local function argument()
  read_count = read_count + 1
  return ARGV[read_count]
end

local twin = argument()
local now_s = tonumber(argument())
local series = argument()
local after_series, after_number = argument(), tonumber(argument()) -- what must precede the batch; "" for nothing
local signers = argument() -- those in the twin's record
local repeats_wait = argument() == "1"

local function read_message()
  local message = {
    number = argument(),
    uid = argument(),
    verdict = argument(), -- "push", "wait", or the result itself
    list = argument(), -- "" to push nothing
    value = argument(),
    life_s = tonumber(argument()), -- of the list; -1 for no expiry
    due_s = tonumber(argument()), -- 0 if it is not scheduled
    key = argument(), -- hashed, or ""
    key_until_s = argument(),
    use = argument(), -- see `receiving/signers.py`; or ""
    version = argument(), -- "" unless it is a replacement
    stem = argument(), -- the same for all versions of a one-way message's key; or ""
    exempt = tonumber(argument()), -- the scheduled messages that do not count against the list's length
    commands = {}, -- to run after the push
  }
  for i = 1, tonumber(argument()) do
    local words = tonumber(argument())
    message.commands[i] = { unpack(ARGV, read_count + 1, read_count + words) }
    read_count = read_count + words
  end
  return message
end

local POSITIONS, RESULTS = durable.POSITIONS_PREFIX .. twin, durable.RESULTS_PREFIX .. twin
local KNOWN, USES = keys.KEYS_PREFIX .. twin, keys.KEY_USES_PREFIX .. twin
local WRONG_TYPE, CODES, CONTENT_BYTES, FORGET_MAX = 500, 1000, 16, 1000

local function position(of) return tonumber(string.match(redis.call("HGET", POSITIONS, of) or "", "^%d+") or 0) end

if after_series ~= "" and position(after_series) < after_number then return { values.GAP, 0, refunds } end
local is_full = type(redis.pcall("SETRANGE", keys.PROBE, 0, "")) == "table"
if is_full then redis.call("DEL", keys.PROBE) end -- raises any other error; positions can be written after it

local messages, replaced_lists = {}, {}
while read_count < #ARGV do
  local message = read_message()
  messages[#messages + 1] = message
  if message.version ~= "" and is_key_taken(twin, message.key, now_s) then replaced_lists[message.key] = message.list end
end
local originals = holders(twin, replaced_lists) -- by key; messages of this batch join them
if next(originals) then locate(twin, originals, now_s) end

local lives, had_entries, wrote, added_key = {}, {}, false, false

-- Returns the result of a message whose key is taken, or nothing if that does not count (`receiving/signers.py`).
local function repeat_result(key, use)
  local first, last = use ~= "" and redis.call("HGET", USES, key), values.SIGNER_BYTES + CONTENT_BYTES
  if not first or first:sub(values.SIGNER_BYTES + 1, last) == use:sub(values.SIGNER_BYTES + 1, last) then return values.KNOWN_KEY end
  if not string.find(signers, first:sub(1, values.SIGNER_BYTES), 1, true) then return end
  -- Format 1 has no hash of the command alone.
  return #first > last and first:sub(last + 1) ~= use:sub(last + 1) and values.KEY_USED or values.OTHER_PAYLOAD
end

-- Returns the result with which its key keeps a message out, if it does; or else, as a second value, what it replaces.
local function check_key(message)
  local key = message.key
  if key == "" or not is_key_taken(twin, key, now_s) then return end
  if message.version == "" then return repeat_result(key, message.use) end
  if redis.call("HGET", USES, key .. VERSION_FIELD) == message.version then return values.KNOWN_KEY end
  local original = originals[key]
  if original and original.entry and original.list == message.list then return nil, original end
  return repeat_result(key, message.use) and values.KEY_USED
end

local function take_key(message, member)
  local key = message.key
  redis.call("ZADD", KNOWN, message.key_until_s, key)
  if message.use ~= "" then redis.call("HSET", USES, key, message.use) end
  if message.version ~= "" then redis.call("HSET", USES, key .. VERSION_FIELD, message.version) end
  originals[key], added_key = { uid = message.uid, list = message.list, entry = message.value,
    place = member and keys.LATER or message.list, stored = member or message.value }, true
end

local handlers -- read for the first message with a key

-- Returns the handler of an earlier version that a message must wait for; see `PARKED` in `queues/keys.py`.
local function predecessor(message)
  if message.stem == "" then return end
  handlers = handlers or unended_handlers()
  return handlers[twin .. " " .. message.stem]
end

-- A command's only slot is busy anyway, and later messages would overtake a parked one.
local function must_park(message, handler)
  if message.due_s > 0 or keys.COMMAND_PREFIX .. handler.command ~= message.list then return true end
  return any_lease(handler.command, function(lease) return lease ~= handler.lease end)
end

-- Adds the commands that record a message's wait, and returns its score if it is parked.
local function note_wait(message)
  local name, entry, commands = twin .. " " .. message.uid, message.value, message.commands
  local head = read_head(entry)
  local _, start_s = beginning(later_fields(head))
  local ends_s = start_s + head.life_s
  commands[#commands + 1] = { "HSET", keys.PARKED, name, string.format("%s %d %d", message.stem, start_s, ends_s) }
  commands[#commands + 1] = { "ZADD", keys.OWED_ONE_WAY_PREFIX .. twin, ends_s + keys.PARKED_SPARE_S, name } -- for `locate`
  return ends_s + keys.PARKED_SPARE_S
end

-- Returns the length of the message's list; or 1 and its member of the retry set.
local function push(message)
  local list = message.list
  local handler, score = predecessor(message), message.due_s
  local parked_score = handler and note_wait(message)
  if handler and must_park(message, handler) then score = parked_score end
  if score > 0 then -- also if it is due, or it could overtake one with the same time
    local member = scheduled_member(list:sub(#keys.COMMAND_PREFIX + 1), message.value)
    local added = redis.pcall("ZADD", keys.LATER, score, member)
    if added == 1 and message.due_s == 0 then added = redis.call("LLEN", list) + 1 end -- it is charged to its list
    return added, member
  end
  local length = redis.call("LPUSH", list, message.value)
  if not lives[list] then had_entries[list] = length > 1 end
  lives[list] = math.max(lives[list] or -1, message.life_s)
  return length
end

-- Returns the result and the list's length, or nothing if the message has to wait.
local function store(message)
  local rejection = tonumber(message.verdict)
  if rejection and rejection ~= values.NO_QUOTA then return rejection, 0 end
  local repeated, original = check_key(message)
  if repeated and repeats_wait then return end
  if repeated then return repeated, 0 end
  if message.verdict == "wait" then return end
  local inherits_quota = original and original.place == keys.LATER and #message.value <= #original.entry
  if rejection and not inherits_quota then return rejection, 0 end -- only now, since a repeat needs no quota
  if message.list == "" then
    wrote = true -- without a position, the next batch of the window would find a gap
    return values.STORED, 0
  end
  local waiting = tonumber(redis.pcall("LLEN", message.list))
  if not waiting then return WRONG_TYPE, 0 end
  if is_full or (message.due_s == 0 and waiting - message.exempt >= values.ENTRIES_MAX) then return end
  local length, member = push(message)
  if type(length) == "table" then return WRONG_TYPE, 0 end
  if original then remove_original(original) end
  for _, command in ipairs(message.commands) do redis.pcall(unpack(command)) end
  if message.stem ~= "" then redis.call("HSET", keys.OWED_PREFIX .. twin .. " " .. message.uid, "stem", message.stem) end
  if message.key ~= "" then take_key(message, member) end
  wrote = true
  return values.STORED, length
end

-- Forgets those of a sender's keys that the arguments of ZRANGE select, and returns their number.
local function forget(sender, ...)
  local found = redis.call("ZRANGE", keys.KEYS_PREFIX .. sender, ...)
  for _, key in ipairs(found) do forget_key(sender, key) end
  return #found
end

local reply, unusual, known, last = { 0, 0, refunds }, {}, position(series), nil
for _, message in ipairs(messages) do
  local name, length = series .. ":" .. message.number, 0
  local result
  if tonumber(message.number) <= known then
    result = tonumber(redis.call("ZSCORE", RESULTS, name) or values.STORED) % CODES
  else
    result, length = store(message)
    if not result then
      reply[1] = values.FULL
      break
    end
    if result ~= values.STORED then unusual[#unusual + 1] = { name, result } end
    last = message.number
  end
  reply[#reply + 1] = result
  reply[#reply + 1] = length
end

for list, life_s in pairs(lives) do -- a list without an expiry holds a local program's own messages, and is kept
  local left_s = had_entries[list] and redis.call("TTL", list) or 0
  if life_s < 0 then
    redis.call("PERSIST", list)
  elseif left_s >= 0 and left_s < life_s then
    redis.call("EXPIRE", list, keys.SERVICE_LIST_S)
  end
end

-- Keys have no TTL, which a wrong clock would end. A batch arrives only while the clock agrees with its sender's.
if added_key then
  forget(twin, "-inf", now_s, "BYSCORE")
  reply[2] = forget(twin, 0, -values.KEYS_MAX - 1)
  for _, name in ipairs({ KNOWN, USES }) do redis.call("PERSIST", name) end
end

-- A twin whose messages have all been rejected leaves nothing behind.
if not last or not (wrote or redis.call("EXISTS", POSITIONS) == 1) then return reply end

-- Series and results are evicted by a counter, since the clock may be wrong. A result's score also holds its code.
local tick = redis.call("HINCRBY", POSITIONS, "tick", 1)
redis.call("HSET", POSITIONS, series, last .. " " .. tick)
if redis.call("HLEN", POSITIONS) > values.SERIES_MAX + 1 then
  local fields, oldest, oldest_tick = redis.call("HGETALL", POSITIONS), nil, tick
  for i = 1, #fields, 2 do
    local its_tick = tonumber(string.match(fields[i + 1], " (%d+)$") or tick)
    if its_tick < oldest_tick then oldest, oldest_tick = fields[i], its_tick end
  end
  if oldest then redis.call("HDEL", POSITIONS, oldest) end
end
for _, one in ipairs(unusual) do redis.call("ZADD", RESULTS, tick * CODES + one[2], one[1]) end
if #unusual > 0 then
  redis.call("ZREMRANGEBYRANK", RESULTS, 0, -values.RESULTS_MAX - 1)
  redis.call("EXPIRE", RESULTS, values.STATE_S)
end
redis.call("EXPIRE", POSITIONS, values.STATE_S)
redis.call("ZADD", durable.SENDERS, now_s, twin)
for _, former in ipairs(redis.call("ZRANGE", durable.SENDERS, 0, -values.SENDERS_MAX - 1)) do
  redis.call("ZREM", durable.SENDERS, former)
  for _, prefix in ipairs({ keys.KEYS_PREFIX, keys.KEY_USES_PREFIX }) do redis.call("EXPIRE", prefix .. former, values.STATE_S) end
end
local turn = tick % redis.call("ZCARD", durable.SENDERS) -- a sender that has fallen silent has no batches of its own
forget(redis.call("ZRANGE", durable.SENDERS, turn, turn)[1], "-inf", now_s, "BYSCORE", "LIMIT", 0, FORGET_MAX)
return reply
