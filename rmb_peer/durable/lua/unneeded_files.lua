-- Finds the files that no message, retry or dead letter needs (`files/sweeping.py`), and keeps the data format right.
-- It sees all of Redis at one moment, so no message can slip from one place to another. `keys.py` describes the keys.
-- ARGV: the number of fields to examine and a cursor of HSCAN, or "" twice; then the names of further fields
-- Returns: nil if there are no files; else the next cursor, or "" while dead letters are unread, then fields and paths
local FILES, USES, READ = keys.FILES, durable.FILE_USES, durable.FILE_LETTERS_READ
local RETRIES = keys.FILE_RETRIES_PREFIX
local LETTERS_MAX, LETTER_BYTES_MAX = 500, 4 * 1024 * 1024

redis.call("DEL", keys.PROBE) -- after a first write, Redis runs a script even if it is out of memory
local version, release = unpack(redis.call("HMGET", keys.FORMAT, "version", "release"))
if redis.call("EXISTS", FILES) == 0 then
  if version == "3" then redis.call("HSET", keys.FORMAT, "version", 2, "release", "0.5.0") end
  redis.call("UNLINK", USES)
  return nil
end
if release ~= "0.11.0" then redis.call("HSET", keys.FORMAT, "version", 3, "release", "0.11.0") end

-- Notes the files of new dead letters, and returns whether all are read. A payload that imitates one only keeps it.
local function read_letters()
  local last, bytes = redis.call("GET", READ) or "0-0", 0
  for count = 0, LETTERS_MAX do
    local row = redis.call("XRANGE", keys.DEAD, "(" .. last, "+", "COUNT", 1)[1]
    if not row or count == LETTERS_MAX or bytes > LETTER_BYTES_MAX then
      if count > 0 then redis.call("SET", READ, last) end
      return not row
    end
    last = row[1]
    for _, text in ipairs(row[2]) do
      bytes = bytes + #text
      local at = text:find('"file":{', 1, true)
      local rest = at and text:sub(at) or ""
      for id in rest:gmatch('"file":{"id":"([%w_-]+)"') do redis.call("ZADD", USES, 0, "held/" .. id .. " " .. last) end
      for path in rest:gmatch('/(in/[%w_-]+)"') do redis.call("ZADD", USES, 0, path .. " " .. last) end
    end
  end
end

local function first_member(key, name)
  return redis.call("ZRANGE", key, "[" .. name .. " ", "(" .. name .. "!", "BYLEX", "LIMIT", 0, 1)[1]
end

-- Returns whether one of the uses of `name` lasts. It deletes those that have ended.
local function has_use(name, lasts)
  for member in function() return first_member(USES, name) end do
    if lasts(member:sub(#name + 2)) then return true end
    redis.call("ZREM", USES, member)
  end
end

local function is_sent(uid)
  return first_member(durable.INDEX, uid)
    or has_use(uid, function(twin) return redis.call("ZSCORE", durable.AWAITED_DEADLINES, twin .. " " .. uid) end)
end

local function retries(name) return tonumber(redis.call("GET", RETRIES .. name)) or 0 end

local handled
local function is_received(name)
  if redis.call("EXISTS", keys.OWED_PREFIX .. name, keys.FAILED_PREFIX .. name) > 0 then return true end
  if not handled then
    handled = {}
    for _, note in ipairs(redis.pcall("HVALS", keys.UNENDED)) do handled[(note:gsub(" %x+( %S+) %x*$", "%1"))] = true end
  end
  return handled[name] or retries(name) > 0
end

local function is_letter(id) return redis.call("XRANGE", keys.DEAD, id, id)[1] end

-- Each accepted retry adds a field for the same file. Only the last of them deletes it.
local holders
local function is_last_holder(uid, path)
  if not holders then
    holders = {}
    for _, one in ipairs(redis.call("HVALS", FILES)) do holders[one] = (holders[one] or 0) + 1 end
  end
  if holders[path] == 1 then return true end
  holders[path] = holders[path] - 1
  redis.call("HDEL", FILES, uid)
  if retries(path) > 0 then redis.call("DECR", RETRIES .. path) end
end

-- A retry that was rejected or cancelled on its way stays counted, so an empty input overrules the count.
local function may_be_retried(path)
  local input = { keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS, keys.TAKING_REQUESTS .. ":batch" }
  return retries(path) > 0 and redis.call("EXISTS", unpack(input)) + redis.call("XLEN", keys.OUTBOX) > 0
end

local function is_needed(name, path)
  if name:find(" ", 1, true) then return is_received(name) or has_use(path, is_letter) end
  return is_sent(name) or has_use(path, is_letter) or not is_last_holder(name, path) or may_be_retried(path)
end

if not read_letters() then return { "" } end
local cursor, fields = "0", {}
if ARGV[1] ~= "" then cursor, fields = unpack(redis.call("HSCAN", FILES, ARGV[2], "COUNT", ARGV[1])) end
for i = 3, #ARGV do fields[#fields + 1], fields[#fields + 2] = ARGV[i], redis.call("HGET", FILES, ARGV[i]) end
local found, seen = { cursor }, {}
for i = 1, #fields, 2 do
  local name, path = fields[i], fields[i + 1]
  if path and not seen[name] and not is_needed(name, path) then found[#found + 1], found[#found + 2] = name, path end
  seen[name] = true
end
return found
