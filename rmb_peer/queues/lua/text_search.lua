-- Finds the entries that contain one of some texts, in a bounded part of a list, a sorted set or the dead letters.
-- ARGV: "list", "set" or "letters"; the position to start at, or "" at first; then the texts
-- Returns: the position to continue at, or "" at the end; then for each match of a list {entry}, of a set
-- {member, score}, and of the letters {id}. Entries and members have an empty `dat`.
local key, kind, at = KEYS[1], ARGV[1], ARGV[2]
local STEP_MAX, entries_left, bytes_left = 128, 2000, 1024 * 1024
local found, find = { "" }, string.find

local function matches(text)
  entries_left, bytes_left = entries_left - 1, bytes_left - #text
  for n = 3, #ARGV do
    if find(text, ARGV[n], 1, true) then return true end
  end
end

local function without_payload(entry)
  local _, first = find(entry, '"dat":"', 1, true)
  local last = first and find(entry, '"', first + 1, true)
  return last and entry:sub(1, first) .. entry:sub(last) or entry
end

local read = {}

function read.list(count) -- from its newest entry, so that pushes and pops hide no entry
  local first = tonumber(at) or 0
  local entries = redis.call("LRANGE", key, first, first + count - 1)
  for _, entry in ipairs(entries) do
    if matches(entry) then found[#found + 1] = { without_payload(entry) } end
  end
  return #entries == count and tostring(first + count)
end

function read.set(count)
  local cursor, rows = unpack(redis.call("ZSCAN", key, at == "" and 0 or at, "COUNT", count))
  for i = 1, #rows, 2 do
    if matches(rows[i]) then found[#found + 1] = { without_payload(rows[i]), rows[i + 1] } end
  end
  return cursor ~= "0" and cursor
end

function read.letters(count) -- from the newest
  local rows = redis.call("XREVRANGE", key, at == "" and "+" or at, "-", "COUNT", count)
  for _, row in ipairs(rows) do
    if matches('"' .. table.concat(row[2], '"') .. '"') then found[#found + 1] = { row[1] } end
  end
  return #rows == count and "(" .. rows[count][1]
end

if redis.call("TYPE", key).ok ~= ({ list = "list", set = "zset", letters = "stream" })[kind] then return found end
local count = 1 -- it grows while the entries are small
while entries_left > 0 and bytes_left > 0 do
  at = read[kind](count)
  if not at then return found end
  count = math.min(2 * count, STEP_MAX)
end
found[1] = at
return found
