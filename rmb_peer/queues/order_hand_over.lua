-- Atomically pushes committed messages to a group's list, up to its limits, and advances the group's log position.
-- KEYS: the positions of all groups
-- ARGV: list length limit, list byte limit, trail length; the group, its list, its trail, the expected current position,
--   the position after all messages and its checksum, then for each message: the position after it, its checksum, its
--   value. A checksum may be empty
-- Returns: the new position, the number pushed, and why it stopped: "full", a Redis error, or "" (unexpected position)
local entries_max, bytes_max, trail_max = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local group, list, trail, before = unpack(ARGV, 4, 7)
local position = redis.call("HGET", KEYS[1], group) or ""
if position ~= before then return { position, 0, "" } end
local pushed, why, passed = 0, "", {}
local function pass(next_position, checksum)
  if checksum ~= "" and next_position ~= position then passed[#passed + 1] = next_position .. " " .. checksum end
  position = next_position
end
if #ARGV > 9 then
  local length = redis.pcall("LLEN", list)
  if type(length) == "table" then return { position, 0, length.err } end
  local bytes = length > 0 and tonumber(redis.pcall("MEMORY", "USAGE", list, "SAMPLES", 0)) or 0 -- some hosts forbid it
  for i = 10, #ARGV, 3 do
    if length + pushed >= entries_max or bytes >= bytes_max then
      why = "full"
      break
    end
    redis.call("LPUSH", list, ARGV[i + 2])
    pass(ARGV[i], ARGV[i + 1])
    pushed, bytes = pushed + 1, bytes + #ARGV[i + 2]
  end
end
if why == "" then pass(ARGV[8], ARGV[9]) end
if position ~= before then
  redis.call("HSET", KEYS[1], group, position)
  local function number(text) return tonumber(string.match(text or "", " (%d+)")) or -1 end
  while number(redis.call("LINDEX", trail, 0)) > number(position) do redis.call("LPOP", trail) end
  if #passed > 0 and redis.call("LPUSH", trail, unpack(passed, math.max(1, #passed - trail_max + 1))) > trail_max then
    redis.call("LTRIM", trail, 0, trail_max - 1)
  end
end
return { position, pushed, why }
