-- Atomically pushes messages to local programs' lists, adds dead letters and deletes outbox entries. Each push also sets its
-- deduplication keys (marks) and completes its request's destination, or does none of these.
-- KEYS: deadlines, dead letters, outbox; other key names come with the messages, so Redis Cluster is not supported
-- ARGV: list length limit, dead letter group, prefixes of backlog, open and told keys, the "caller has gone" marker,
--   expiry of an unread error, number of dead letters (each: kind, reason, raw, uid, list), number of outbox entries
--   (each: id), number of keys of large entries among them (each: name), then for each delivery:
--   list, value ("" to set only the marks), expiry of the marks, mark or "", second mark or "", mode: "1" to dead-letter it if the push fails, "0" not
--   to, or "p" if the value is the name of a one-element list, which is moved or deleted,
--   or "x" to reject it because Redis is full, unless it is a duplicate, or "l" for "0" without the length limit,
--   completion: "" none, "a" a response, "e" a local error; its uid, twin ("" if the only one), seconds to accept more,
--   for a request: minimum TTL of its service's list, or -1 for no expiry; otherwise 0
-- Returns: for each delivery 0 delivered, 1 duplicate, 2 full, 3 late, 4 caller gone, 5 rejected, or the Redis error text;
--   for a delivered request, the negated length of its list
local DEADLINES, DEAD, OUTBOX = KEYS[1], KEYS[2], KEYS[3]
local entries_max, dead_group = tonumber(ARGV[1]), ARGV[2]
local BACKLOG, OPEN, TOLD, GONE, unread_s = ARGV[3], ARGV[4], ARGV[5], ARGV[6], ARGV[7]
local at = 8

local function bury(kind, reason, raw, uid, list)
  local fields = { "kind", kind, "reason", reason, "raw", raw }
  if uid ~= "" then fields[#fields + 1] = "uid"; fields[#fields + 1] = uid end
  if list ~= "" then fields[#fields + 1] = "list"; fields[#fields + 1] = list end
  fields[#fields + 1] = "group"; fields[#fields + 1] = dead_group
  redis.call("XADD", DEAD, "*", unpack(fields))
end

-- All destinations are complete: remove the deadline, and accept further responses for `kept` seconds.
local function finish(uid, kept)
  redis.call("ZREM", DEADLINES, uid)
  redis.call("EXPIRE", BACKLOG .. uid, kept)
  redis.call("EXPIRE", TOLD .. uid, kept)
end

-- Completes a destination with a local error; returns whether it was still open.
local function tell(uid, twin)
  if twin == "" then
    if redis.call("ZREM", DEADLINES, uid) == 0 then return false end
    redis.call("DEL", BACKLOG .. uid)
    return true
  end
  local asked = tonumber(redis.call("HGET", OPEN .. uid, twin) or 0)
  if asked < 1 then return false end
  if asked > 1 then
    redis.call("HINCRBY", OPEN .. uid, twin, -1)
  else
    redis.call("HDEL", OPEN .. uid, twin)
    redis.call("SADD", TOLD .. uid, twin)
  end
  return true
end

-- Returns whether a request has expired with destinations still open, because no gateway was running to time them out.
local function outlived(uid, kept)
  local deadline = redis.call("ZSCORE", DEADLINES, uid)
  return deadline and tonumber(redis.call("TIME")[1]) >= tonumber(deadline) + kept
end

-- Records a response; returns false if a local error came first. A further response is accepted only while its marks
-- would still exist, since it may be a duplicate.
local function answer(uid, twin, kept)
  if twin == "" then
    if redis.call("ZREM", DEADLINES, uid) == 1 then
      redis.call("EXPIRE", BACKLOG .. uid, kept)
      return true
    end
  elseif redis.call("HDEL", OPEN .. uid, twin) == 1 then
    if redis.call("EXISTS", OPEN .. uid) == 0 then finish(uid, kept) end
    return true
  elseif redis.call("SISMEMBER", TOLD .. uid, twin) == 1 or outlived(uid, kept) then
    return false
  end
  return redis.call("EXISTS", BACKLOG .. uid) == 1
end

local function mark_new(mark, ttl, value) return mark == "" or redis.call("SET", mark, value, "NX", "EX", ttl) end

local STREAM_MARK = "^rmb:seen:stream:" -- holds the list, and so the command; see `streaming/store.py`

-- Like LPUSH, but moves the only element of the list `parcel`. RENAME is preferred because LMOVE reads the element.
local function push_parcel(list, parcel)
  if redis.call("EXISTS", list) == 0 then
    redis.call("RENAME", parcel, list)
    redis.call("PERSIST", list)
    return 1
  end
  local moved = redis.pcall("LMOVE", parcel, list, "LEFT", "LEFT")
  return type(moved) == "table" and moved or redis.call("LLEN", list)
end

local lives, had_entries = {}, {} -- for each list that got requests: its TTL, and whether it was non-empty before
local persisted

-- Optimistic: one command per mark and one for the push, without checks first. An invalid push is undone, which is rare,
-- and invisible because scripts are atomic.
local function deliver(list, value, ttl, mark, second, or_bury, how, uid, twin, kept, life_s)
  if not mark_new(mark, ttl, "") then return 1 end
  if not mark_new(second, ttl, second:find(STREAM_MARK) and list or "") then
    redis.call("DEL", mark)
    return 1
  end
  if or_bury == "x" then
    redis.call("DEL", mark, second)
    return 5
  end
  if value == "" then return 0 end
  if how == "e" then
    if not tell(uid, twin) then
      if mark ~= "" then redis.call("DEL", mark, second) end
      return 1
    end
    if twin ~= "" and redis.call("EXISTS", OPEN .. uid) == 0 then finish(uid, kept) end
  end
  local problem
  local length = or_bury == "p" and push_parcel(list, value) or redis.pcall("LPUSH", list, value)
  if type(length) == "table" then
    problem = redis.pcall("GET", list) == GONE and 4 or length.err
  elseif length > entries_max and or_bury ~= "l" then
    problem = 2
  elseif how == "a" and not answer(uid, twin, kept) then
    problem = 3
  end
  if problem then
    if type(length) == "number" then redis.call("LTRIM", list, 1, -1) end -- unlike LPOP, does not read the value
    if mark ~= "" then redis.call("DEL", mark, second) end
    if or_bury == "1" and problem ~= 4 then
      local why = problem == 2 and "full" or problem
      bury("response", "the error could not be pushed to the list '" .. list .. "': " .. why, value, uid, list)
    end
    return problem
  end
  if length == 1 and (how == "e" or or_bury == "1") then -- mode "1" always means a local error
    redis.call("EXPIRE", list, unread_s)
  elseif length > 1 and how == "a" and list ~= persisted then
    redis.call("PERSIST", list) -- an unread error may have set an expiry, but the list is in use
    persisted = list
  end
  if life_s == "0" then return 0 end
  if not lives[list] then had_entries[list] = length > 1 end
  lives[list] = math.max(lives[list] or 0, tonumber(life_s))
  return -length
end

-- A service's list expires with its newest request, since its command may never be served. A list without an expiry
-- holds messages that a local program pushed, and is kept.
local function let_expire(list, life_s)
  if life_s == 0 then -- no expiry; remove one that an earlier configuration set
    if had_entries[list] then redis.call("PERSIST", list) end
    return
  end
  local left_s = had_entries[list] and redis.call("TTL", list) or 0
  if left_s >= 0 and left_s < life_s then redis.call("EXPIRE", list, life_s) end
end

local letters = tonumber(ARGV[at])
local letters_at = at + 1
at = letters_at + 5 * letters
local entries = tonumber(ARGV[at])
local entries_at = at + 1
at = entries_at + entries
local large = tonumber(ARGV[at])
local large_at = at + 1
at = large_at + large

for i = at, #ARGV, 11 do
  if ARGV[i + 5] == "p" and redis.call("EXISTS", ARGV[i + 1]) == 0 then
    return redis.error_reply("NOPARCEL the value is gone") -- before anything is changed
  end
end

local outcomes = {}
for i = at, #ARGV, 11 do
  local outcome = deliver(unpack(ARGV, i, i + 10))
  outcomes[#outcomes + 1] = outcome
  local delivered = type(outcome) == "number" and outcome <= 0
  if not delivered and ARGV[i + 5] == "p" then redis.call("UNLINK", ARGV[i + 1]) end
end
for list, life_s in pairs(lives) do let_expire(list, life_s) end
for i = letters_at, letters_at + 5 * letters - 1, 5 do bury(unpack(ARGV, i, i + 4)) end
for i = entries_at, entries_at + entries - 1, 1000 do -- unpack has a limit of some thousands
  redis.call("XDEL", OUTBOX, unpack(ARGV, i, math.min(i + 999, entries_at + entries - 1)))
end
for i = large_at, large_at + large - 1 do redis.call("UNLINK", ARGV[i]) end
return outcomes
