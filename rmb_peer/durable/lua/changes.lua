-- Applies guarded changes (`changes.py`).
-- KEYS: outbox, dead letters, a key that never exists, the cancellations, those being taken
-- ARGV: prefix of large outbox entries, dead letter group of responses, the "caller has gone" marker, limit of the stored
--   outcomes, `--unread-age`,
--   then for each change: its number of actions, and for each action: name, number of arguments, arguments
-- The first action of a change is its guard. The others run only if it returns true, which it does once.
-- Returns: for each change, 1 if it was applied, else 0
--@include lib/queue.lua
--@include lib/failures.lua
--@include rmb_peer/queues/lua/lib/copy_bytes.lua
--@include rmb_peer/queues/lua/lib/dead_index.lua
--@include rmb_peer/queues/lua/lib/entry.lua
--@include rmb_peer/queues/lua/lib/free_key.lua
local OUTBOX, DEAD, PROBE, CANCELLATIONS, TAKING = unpack(KEYS)
local LARGE, RESPONSES, GONE, OUTCOME_BYTES_MAX = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
local UNREAD_S = ARGV[5] ~= "0" and ARGV[5]
local KEPT_S = 2 ^ 40 -- the expiry of a copy, which only the end of its message deletes; it sorts behind all outcomes
local SPARES, SPARE = durable.SPARES, durable.SPARE_PREFIX
local AWAITED, AWAITED_DEADLINES = durable.AWAITED_PREFIX, durable.AWAITED_DEADLINES
local MOVING, RECEIPTS = durable.MOVING, durable.RECEIPTS
local SPARE_OVERHEAD_BYTES, LEADER = 300, "first "
local OPTIONAL_REPEATS_MAX, NEWER_S = 16, 7 * 86400
local actions, held = {}, ""
local has_moved, has_dropped -- whether this script has used MOVING, and has dropped a spare value

-- Messages fail in any order, so a dead letter has the field `order`, by which a bulk retry sorts. The copy of a
-- delivered message ends with it, as the protobuf field 2047, which readers of a `Record` skip.
local ORDER_FIELD, ORDER_DIGITS = "\250\127\22", 22
local dequeued, recalled -- of the current change: the id of its message, or else that message's order
local file_size, file_field -- of the message that the current change has dequeued
local buried -- the id of the latest dead letter

local function order_of(id)
  local number, accepted_s = string.match(id, "(%d+) (%d+)$")
  return string.format("%010.0f%012.0f", accepted_s, number)
end

local taken_entry -- the outbox id of the latest request

function actions.take_entry(entry)
  taken_entry = entry
  redis.call("UNLINK", LARGE .. entry)
  return redis.call("XDEL", OUTBOX, entry) == 1
end

function actions.dequeue(id, hold)
  dequeued, has_moved = id, has_moved or hold
  file_size, file_field = file_of(id)
  return durable_remove(id, hold and MOVING)
end

function actions.await(name, record, deadline_s)
  redis.call("SET", AWAITED .. name, record)
  later("ZADD", AWAITED_DEADLINES, deadline_s, name)
  if dequeued and file_size then file_add(name, file_size, file_field .. " delivered") end
end

function actions.end_wait(name)
  file_remove(name)
  return redis.call("ZREM", AWAITED_DEADLINES, name) == 1 and redis.call("DEL", AWAITED .. name)
end

-- Ends the debt of a report.
function actions.settle(name, twin)
  if redis.call("ZREM", keys.OWED_DEADLINES, name) == 0 then return false end
  redis.call("DEL", keys.OWED_PREFIX .. name)
  later("ZREM", keys.OWED_ONE_WAY_PREFIX .. twin, name)
  return true
end

function actions.is_queued(id) return redis.call("EXISTS", durable.MESSAGE_PREFIX .. id) == 1 end

function actions.is_awaited(name) return redis.call("EXISTS", AWAITED .. name) == 1 end

function actions.postpone_wait(name, until_s) redis.call("ZADD", AWAITED_DEADLINES, "XX", until_s, name) end

function actions.open_lane(queue, key, shared)
  redis.call("HSET", durable.STATE_PREFIX .. queue, "key", key, "shared", shared)
end

-- Adds a member to a sorted set that keeps the latest `count_max`, and expires.
local function remember(key, member, now_s, count_max, life_s)
  redis.call("ZADD", key, now_s, member)
  redis.call("ZREMRANGEBYRANK", key, 0, -1 - count_max)
  redis.call("EXPIRE", key, life_s)
end

function actions.note_cancelled_schedule(...) remember(durable.CANCELLED_SCHEDULES, ...) end

function actions.note_unanswered(twin, ...) remember(durable.UNANSWERED_PREFIX .. twin, ...) end

function actions.take_unanswered(twin, uid) return redis.call("ZREM", durable.UNANSWERED_PREFIX .. twin, uid) == 1 end

-- Marks a new message's place among the cancellations, if any wait or `is_needed`; see `NEWER_PREFIX` in `keys.py`.
function actions.mark_place(uid, entry, is_needed)
  if is_needed == "0" and redis.call("EXISTS", CANCELLATIONS, TAKING, TAKING .. ":batch") == 0 then return end
  if type(redis.pcall("LPUSH", CANCELLATIONS, entry)) ~= "number" then return end -- applications can write the key
  redis.call("SET", durable.NEWER_PREFIX .. uid, 1, "EX", NEWER_S)
end

-- Remembers the new uid of a retried dead letter; see `RETRIES` in `keys.py`.
function actions.note_retry(member, count_max, life_s)
  local retries, in_order = durable.RETRIES, durable.RETRIES_IN_ORDER
  redis.call("ZADD", retries, 0, member)
  if redis.call("RPUSH", in_order, member) > tonumber(count_max) then
    redis.call("ZREM", retries, redis.call("LPOP", in_order))
  end
  redis.call("EXPIRE", retries, life_s)
  redis.call("EXPIRE", in_order, life_s)
end

-- Cancels a generation. If an application has put something else at the list's key, the entry becomes a dead letter.
function actions.cancel(entry)
  local length = redis.pcall("LPUSH", CANCELLATIONS, entry)
  if type(length) == "number" then return end
  actions.bury("kind", "record", "reason", "this cancellation could not be queued: " .. length.err, "raw", entry,
    "group", RESPONSES)
end

local GENERATIONS, GENERATION_DEADLINES = durable.GENERATIONS, durable.GENERATION_DEADLINES

local function count_generation(field, step)
  for _, counter in ipairs({ "generations", "generations:" .. field:match("^%S*") }) do
    if increase(TOTALS, counter, step) <= 0 then redis.call("HDEL", TOTALS, counter) end
  end
end

-- A generation expires with the message that is kept longest.
function actions.keep_generation(field, value, until_s)
  redis.call("HSET", GENERATIONS, field, value)
  if redis.call("ZADD", GENERATION_DEADLINES, "GT", until_s, field) == 1 then count_generation(field, 1) end
end

-- Has a key's lost versions removed after a restore, unless this request may come from the backup itself.
function actions.end_lost(member, made_s)
  local lost, ended = durable.LOST, durable.LOST_ENDED
  local mark = redis.call("HMGET", lost, "after_ms", "after_s")
  local after_ms, after_s = tonumber(mark[1]) or math.huge, tonumber(mark[2]) or math.huge
  if tonumber(taken_entry:match("^%d+")) <= after_ms and tonumber(made_s) <= after_s then return end
  redis.call("ZADD", ended, 0, member)
  redis.call("EXPIRE", ended, redis.call("TTL", lost))
end

function actions.drop_proof(...) redis.call("HDEL", durable.UNSTARTED, ...) end

function actions.expire_generation(field, now_s)
  local until_s = redis.call("ZSCORE", GENERATION_DEADLINES, field)
  if not until_s or tonumber(until_s) > tonumber(now_s) then return end
  redis.call("ZREM", GENERATION_DEADLINES, field)
  redis.call("HDEL", GENERATIONS, field)
  actions.drop_proof(field)
  count_generation(field, -1)
end

function actions.hold(value) held = value end

function actions.add(id, rest, deadline_s) durable_add(id, held .. rest, deadline_s) end

function actions.add_file(id, size) file_add(id, size, durable_destination(id):match("^[^/]+")) end

function actions.hold_file(uid, path, size)
  redis.call("HSET", keys.FILES, uid, path)
  redis.call("HSET", durable.ACCEPTED_SIZES, path, size)
end

function actions.use_file(uid, twin) redis.call("ZADD", durable.FILE_USES, 0, uid .. " " .. twin) end

function actions.is_unsent(id)
  local queue = durable_destination(id)
  local order = redis.call("ZSCORE", durable.QUEUE_PREFIX .. queue, id)
  return order and tonumber(order) > tonumber(redis.call("HGET", durable.STATE_PREFIX .. queue, "sent") or 0)
end

function actions.move(id, new_id, rest)
  local record = redis.call("GET", durable.MESSAGE_PREFIX .. id) or ""
  local deadline_s = redis.call("ZSCORE", durable.DEADLINES, id) or 0
  local size = file_of(id)
  durable_remove(id)
  durable_add(new_id, record .. rest, deadline_s)
  if size then actions.add_file(new_id, size) end
end

function actions.recall_order(name)
  local tail = redis.call("GETRANGE", SPARE .. name, -#ORDER_FIELD - ORDER_DIGITS, -1)
  recalled = string.match(tail, "^" .. ORDER_FIELD .. "(%d+)$")
end

function actions.bury(...)
  local fields, order = { ... }, dequeued and order_of(dequeued) or recalled
  if order then fields[#fields + 1] = "order"; fields[#fields + 1] = order end
  buried = redis.call("XADD", DEAD, "*", unpack(fields))
end

-- Like `bury`, but the letter gets the group `told_group`, unless `list` says that its sender has gone.
function actions.bury_mistake(list, told_group, ...)
  local fields, is_told = { ... }, redis.pcall("GET", list) ~= GONE
  for i = 1, #fields, 2 do
    if is_told and fields[i] == "group" then fields[i + 1] = told_group end
  end
  actions.bury(unpack(fields))
end

-- Like `bury`, but only if a program cannot read an error in `list`, as when it has gone.
function actions.bury_untold(list, ...)
  if type(redis.pcall("LLEN", list)) ~= "number" then actions.bury(...) end
end

-- Holds a `Record` with the id of the latest dead letter as its `reference`, which is the protobuf field 4.
function actions.hold_with_letter(record) held = record .. "\34" .. string.char(#buried) .. buried end

-- Deletes a dead letter, and returns whether it did; one that the operator has given up only with `even_given_up`.
local function take_letter(id, even_given_up)
  dead.open()
  local given_up = not even_given_up and string.match(totals["acknowledged:letter"] or "", "^%d+%-%d+$")
  if given_up and #redis.call("XRANGE", DEAD, id, given_up, "COUNT", 1) > 0 then return false end
  local existed = dead.remove(id)
  dead.save()
  return existed
end

-- Deletes a dead letter if the spare value `name` exists. A letter that this change adds gets its order.
function actions.take_letter(id, order, name, even_given_up)
  recalled = order ~= "" and order
  return actions.has_spare(name) and take_letter(id, even_given_up)
end

-- Adds the size of a failed message's copy to the state of its report's queue, or subtracts it.
function actions.count_failed(key, queue, sign)
  local state, size = durable.STATE_PREFIX .. queue, redis.pcall("STRLEN", key) -- applications can write the key
  if type(size) ~= "number" or size == 0 or redis.call("EXISTS", state) == 0 then return end
  redis.call("HINCRBY", state, "failed", sign * size)
end

function actions.set_copy_deadline(id, until_s) redis.call("ZADD", durable.COPY_DEADLINES, until_s, id) end

function actions.end_copy_deadline(id) return redis.call("ZREM", durable.COPY_DEADLINES, id) == 1 end

function actions.drop_failed(...) redis.call("UNLINK", ...) end

function actions.note_lacking(name, life_s, is_lost)
  redis.call("SET", durable.LACKING_PREFIX .. name, 1, "EX", life_s)
  if is_lost == "1" then redis.call("HINCRBY", keys.DEAD_TOTALS, "dropped:copies", 1) end
end

-- Adds a dead letter for a failed message's copy, if there is one, and returns whether it did.
local function bury_entry(entry, list_field, reason, uid, ending, freed_key)
  local head = type(entry) == "string" and read_head(entry)
  if not head then return end
  actions.bury("kind", "unfinished", "reason", reason, "raw", entry, "uid", uid, list_field, keys.COMMAND_PREFIX .. head.command,
    "group", RESPONSES, "ending", ending, "freed_key", freed_key)
  return true
end

function actions.bury_failed(key, ...) bury_entry(redis.pcall("GETDEL", key), "list", ...) end

-- Adds a late letter (`failed_copies.py`). It has `late` in place of `list`, so that nothing retries it as an ordinary letter.
function actions.show_failed(late_key, key, ...)
  if redis.call("EXISTS", late_key) == 1 or not bury_entry(redis.pcall("GET", key), "late", ...) then return end
  redis.call("SET", late_key, buried, "EX", math.max(1, redis.call("TTL", key)))
end

function actions.take_late_letter(late_key)
  local id = redis.call("GETDEL", late_key)
  if id then take_letter(id, true) end
end

local lives = {} -- by list: the expiry that this script has set

-- A notice gives no expiry to a list that has none, since that has other entries.
function actions.tell(list, value, uid, ttl_s, is_notice)
  if is_notice then ttl_s = redis.call("TTL", list) ~= -1 and (UNREAD_S or ttl_s) end
  local length = redis.pcall("LPUSH", list, value)
  if type(length) == "number" then
    if list:find(keys.LIBRARY_LIST_PREFIX, 1, true) == 1 then ttl_s = keys.LIBRARY_LIST_S end
    if ttl_s and lives[list] ~= ttl_s then redis.call("EXPIRE", list, ttl_s) end
    if not ttl_s and length > 1 then redis.call("PERSIST", list) end
    lives[list] = ttl_s
  elseif redis.pcall("GET", list) ~= GONE then
    actions.bury("kind", "response", "reason", "it could not be pushed to the list '" .. list .. "': " .. length.err,
      "raw", value, "uid", uid, "list", list, "group", RESPONSES)
  end
end

function actions.tell_later(...) redis.call("XADD", RECEIPTS, "*", "tell", cmsgpack.pack(...)) end

function actions.release_receipts(last)
  for _, row in ipairs(redis.call("XRANGE", RECEIPTS, "-", last)) do actions.tell(cmsgpack.unpack(row[2][2])) end
  redis.call("XTRIM", RECEIPTS, "MINID", last)
  redis.call("XDEL", RECEIPTS, last)
end

-- Adds to the size of a destination's copies. Stored copies may be missing from it.
local function count_copy(name, size)
  local twin = name:match("^%d+")
  local field = twin and "spare:" .. twin
  if field and increase(TOTALS, field, size) <= 0 then redis.call("HDEL", TOTALS, field) end
end

function actions.has_spare(name) return redis.call("EXISTS", SPARE .. name) == 1 end

function actions.drop_spare(name)
  if redis.call("ZREM", SPARES, name) == 0 then return end
  local size = redis.call("STRLEN", SPARE .. name) + SPARE_OVERHEAD_BYTES
  count_copy(name, -size)
  redis.call("UNLINK", SPARE .. name)
  increase(TOTALS, "spare", -size)
  has_dropped = true
end

-- Deletes a spare value that has expired, unless its message is awaited. A stored copy may have an expiry.
function actions.expire_spare(name)
  if redis.call("ZSCORE", AWAITED_DEADLINES, name) then
    redis.call("ZADD", SPARES, "XX", KEPT_S, name)
  else
    actions.drop_spare(name)
  end
end

-- Deletes the outcomes that expire first, until the others fit.
local function trim_outcomes()
  local function exceeds(bytes_max) return tonumber(redis.call("HGET", TOTALS, "spare") or 0) > bytes_max end
  if not exceeds(OUTCOME_BYTES_MAX) then return end
  local bytes_max = OUTCOME_BYTES_MAX + copy_bytes(TOTALS)
  while exceeds(bytes_max) do
    local first = redis.call("ZRANGE", SPARES, "-inf", KEPT_S - 1, "BYSCORE", "LIMIT", 0, 1)[1]
    if not first then return end
    if first:find("^key ") then actions.drop_spare(first) else redis.call("ZADD", SPARES, KEPT_S, first) end
  end
end

-- Replaces a spare value with one of `size` bytes. The other arguments are the command that writes it.
local function add_spare(name, until_s, size, ...)
  if actions.has_spare(name) then actions.drop_spare(name) end
  size = size + SPARE_OVERHEAD_BYTES
  if until_s ~= KEPT_S and size > OUTCOME_BYTES_MAX then return end
  redis.call(...)
  later("ZADD", SPARES, until_s, name)
  increase(TOTALS, "spare", size)
  count_copy(name, size)
end

function actions.keep_held(name, until_s) add_spare(name, until_s, #held, "SET", SPARE .. name, held) end

function actions.keep_held_if_new(name, until_s)
  if not actions.has_spare(name) then actions.keep_held(name, until_s) end
end

-- Stores the dequeued message. SET would add its payload to the append-only file again, and RENAME would keep the
-- doubled allocation that APPEND leaves.
function actions.keep_copy(name)
  local size = redis.call("APPEND", MOVING, ORDER_FIELD .. order_of(dequeued))
  add_spare(name, KEPT_S, size, "COPY", MOVING, SPARE .. name, "REPLACE")
end

-- Makes a delivered message the one whose outcome the repeats of its key get. An earlier one may still be awaited: the
-- receiver frees the key of a message that no service took, and a retry can overtake the report of that.
function actions.lead(group, name)
  for _, member in ipairs(redis.call("SMEMBERS", group)) do
    if member:sub(1, #LEADER) == LEADER then redis.call("SREM", group, member) end
  end
  redis.call("SADD", group, LEADER .. name)
end

-- Lets a repeat of a key wait for the first message's outcome; if that is not awaited, the repeat is due now.
-- Only a few wait of those that need no outcome, since a program may repeat one for days.
function actions.follow(group, deadlines, name, is_optional)
  local count = redis.call("SCARD", group)
  local waits = count > 0 and (is_optional == "0" or count <= OPTIONAL_REPEATS_MAX)
  if waits then redis.call("SADD", group, name) else redis.call("ZADD", deadlines, 0, name) end
end

function actions.follows(group, name) return redis.call("SISMEMBER", group, name) == 1 end

function actions.unfollow(group, name) redis.call("SREM", group, name) end

-- If the message `name` still leads its key, stores the held outcome and makes the repeats due.
function actions.release(group, deadlines, name, spare, until_s)
  if redis.call("SREM", group, LEADER .. name) == 0 then return end
  actions.keep_held(spare, until_s)
  for _, member in ipairs(redis.call("SMEMBERS", group)) do redis.call("ZADD", deadlines, "XX", 0, member) end
  redis.call("DEL", group)
end

actions.forget_key = forget_key
actions.note_failure = failures.note

-- Moves the expiry of a received idempotency key by `seconds`, and leaves it at least `left_s`.
function actions.shift_key(twin, key, now_s, seconds, left_s)
  local known = keys.KEYS_PREFIX .. twin
  local until_s = math.max(redis.call("ZSCORE", known, key) or 0, now_s) + seconds
  redis.call("ZADD", known, math.max(until_s, now_s + left_s), key)
  for _, name in ipairs({ known, keys.KEY_USES_PREFIX .. twin }) do redis.call("PERSIST", name) end
end

return run(function()
  redis.call("XLEN", DEAD) -- a key of a wrong type fails here, before anything is removed
  redis.call("DEL", PROBE) -- after a first write, Redis runs a script even if it is out of memory
  local applied, at = {}, 6
  while at <= #ARGV do
    local count, passed = tonumber(ARGV[at]), true
    at, dequeued, recalled = at + 1, nil, nil
    for i = 1, count do
      local last = at + 1 + ARGV[at + 1]
      if passed then passed = actions[ARGV[at]](unpack(ARGV, at + 2, last)) or i > 1 end
      at = last + 1
    end
    applied[#applied + 1] = passed and 1 or 0
  end
  if has_moved then redis.call("UNLINK", MOVING) end
  trim_outcomes()
  if has_dropped and redis.call("EXISTS", SPARES) == 0 then redis.call("HDEL", TOTALS, "spare") end
  return applied
end)
