-- Functions on the index of the dead letters. A script calls `dead.open` first, and `dead.save` after changes.
-- A member of the index is a group's letter, a stream id in a form that sorts as text, a space and the size. The groups
-- are "d" (durable messages), "r" (responses to them), "j" (durable messages that were rejected, and never accepted),
-- "e" (from before `keys.EARLIER`) and "o" (others).
--@include lib/entry.lua
--@include lib/free_key.lua
--@include lib/later.lua
local GROUPS = { "d", "r", "j", "e", "o" }
local dead, totals, changed = {}, nil, nil

function dead.open()
  redis.call("DEL", keys.PROBE) -- after a first write, Redis runs a script even if it is out of memory
  local stored = redis.call("HGETALL", keys.DEAD_TOTALS)
  totals, changed = {}, {}
  for i = 1, #stored, 2 do totals[stored[i]] = stored[i + 1] end
end

function dead.get(field) return tonumber(totals[field]) or 0 end

function dead.set(field, value)
  if type(value) == "number" then value = string.format("%.0f", value) end
  if totals[field] ~= value then totals[field], changed[field] = value, value end
end

function dead.save()
  for field, value in pairs(changed) do redis.call("HSET", keys.DEAD_TOTALS, field, value) end
end

local function sortable(id)
  local ms, number = string.match(id, "^(%d+)-(%d+)$")
  return string.char(64 + #ms) .. ms .. string.char(64 + #number) .. number
end

local function id_of(member) return table.concat({ string.match(member, "^.%u(%d+)%u(%d+)") }, "-") end

function dead.count(member, sign)
  local group = member:sub(1, 1)
  dead.set("entries:" .. group, dead.get("entries:" .. group) + sign)
  dead.set("bytes:" .. group, dead.get("bytes:" .. group) + sign * string.match(member, "%d+$"))
end

function dead.unindex(member)
  if redis.call("ZREM", keys.DEAD_INDEX, member) == 1 then dead.count(member, -1) end
end

-- Returns the time of a received message that is scheduled and not due yet.
local function future_time(head)
  local due_s = later_fields(head):match(',"not_before":(%d+)')
  return due_s and tonumber(due_s) > tonumber(redis.call("TIME")[1]) and due_s
end

-- Keeps the file of a letter that is retried; see `FILE_RETRIES_PREFIX` in `keys.py`.
local function count_file_retry(raw, head)
  if not raw:find('"file":{', 1, true) then return end
  local function add(name)
    redis.call("INCR", keys.FILE_RETRIES_PREFIX .. name)
    redis.call("EXPIRE", keys.FILE_RETRIES_PREFIX .. name, 90 * 86400)
  end
  if head and redis.call("HEXISTS", keys.FILES, head.name) == 1 then return add(head.name) end
  for id in raw:gmatch('"file":{"id":"([%w_-]+)"') do add("held/" .. id) end
end

-- Pushes the content of a dead letter to a list, or lets it wait for its time; returns its size.
-- Returns nothing if another message has taken its key.
function dead.requeue(row, list)
  local fields = {}
  for at = 1, #row[2], 2 do fields[row[2][at]] = row[2][at + 1] end
  local raw, freed_key = fields.raw or "", fields.freed_key or ""
  local head = read_head(raw)
  local due_s = head and future_time(head)
  local command = list:find(keys.COMMAND_PREFIX, 1, true) == 1 and list:sub(#keys.COMMAND_PREFIX + 1)
  if head and not retake_key(head, freed_key, due_s) then return end
  count_file_retry(raw, head)
  if due_s and command and not command:find("^system%.") then -- as in `receiving.lua`
    redis.call("ZADD", keys.LATER, due_s, scheduled_member(command, raw))
    return #raw
  end
  if list == keys.LOCAL_REQUESTS and raw:find('^{"ver":1,') and raw:find(',"one_way":', 1, true) then
    local uid, ending = (fields.uid or ""):match("^[%w-]+$"), (fields.ending or ""):match("^[%w-]*")
    local former = uid and '"former_uid":"' .. uid .. '","former_ending":"' .. ending .. '",' or ""
    raw = '{"retried":true,' .. former .. raw:sub(2) -- for `durable/accepting/intake.py`
  end
  redis.call("LPUSH", list, raw)
  redis.call("PERSIST", list) -- otherwise a service list would expire with its newest regular request
  return #raw
end

-- Deletes a dead letter; returns whether it existed.
function dead.remove(id)
  local name = sortable(id)
  for _, group in ipairs(GROUPS) do
    local member = redis.call("ZRANGE", keys.DEAD_INDEX, "[" .. group .. name .. " ", "(" .. group .. name .. "!", "BYLEX")[1]
    if member then
      dead.unindex(member)
      break
    end
  end
  return redis.call("XDEL", keys.DEAD, id) == 1
end
