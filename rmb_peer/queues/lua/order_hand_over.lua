-- Atomically pushes committed messages to a group's list, up to its limits, and advances the group's log position.
-- KEYS: the positions of all groups
-- ARGV: list length limit, list byte limit, trail length; the group, its list, its trail, its sizes, the expected position,
--   the position after all messages and its checksum, then for each message: the position after it, its checksum, its
--   value. A checksum may be empty
-- Returns: the new position, the number pushed, and why it stopped: "full", a Redis error, or "" (unexpected position)
--@include lib/list_room.lua
read_room()
local entries_max, bytes_max, trail_max = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local group, list, trail, sizes, before = unpack(ARGV, 4, 8)
local position = redis.call("HGET", KEYS[1], group) or ""
if position ~= before then return { position, 0, "" } end
local pushed, why, passed = 0, "", {}
local function pass(next_position, checksum)
  if checksum ~= "" and next_position ~= position then passed[#passed + 1] = next_position .. " " .. checksum end
  position = next_position
end
if #ARGV > 10 then
  local length = redis.pcall("LLEN", list)
  if type(length) == "table" then return { position, 0, length.err } end
  local bytes = length > 0 and tonumber(redis.pcall("MEMORY", "USAGE", list, "SAMPLES", 0)) or 0 -- some hosts forbid it
  -- `json` does not count. From the first entry that has it, `sizes` holds a running total of the other bytes.
  local total = tonumber(redis.call("LINDEX", sizes, 0))
  if total then
    local unread = total - (tonumber(redis.call("LINDEX", sizes, length)) or 0)
    bytes = math.max(math.min(bytes, unread), math.floor(bytes / 3)) -- still bounded if a reader pops the newest
  end
  for i = 11, #ARGV, 3 do
    if length + pushed >= entries_max or bytes >= bytes_max or not take_room(list, length + pushed, ARGV[i + 2], 1) then
      why = "full"
      break
    end
    redis.call("LPUSH", list, ARGV[i + 2])
    pass(ARGV[i], ARGV[i + 1])
    local json_at = string.find(ARGV[i + 2], ',"json', 1, true)
    local size = json_at or #ARGV[i + 2]
    if json_at and not total then
      total = bytes
      redis.call("LPUSH", sizes, total)
    end
    if total then
      total = total + size
      redis.call("LPUSH", sizes, total)
    end
    pushed, bytes = pushed + 1, bytes + size
  end
  if total then redis.call("LTRIM", sizes, 0, entries_max) end
end
if why == "" then pass(ARGV[9], ARGV[10]) end
if position ~= before then
  redis.call("HSET", KEYS[1], group, position)
  local function number(text) return tonumber(string.match(text or "", " (%d+)")) or -1 end
  while number(redis.call("LINDEX", trail, 0)) > number(position) do redis.call("LPOP", trail) end
  if #passed > 0 and redis.call("LPUSH", trail, unpack(passed, math.max(1, #passed - trail_max + 1))) > trail_max then
    redis.call("LTRIM", trail, 0, trail_max - 1)
  end
end
return { position, pushed, why }
