-- Pushes agreed messages to the list of a group, as far as it has room, and notes how far the log is read: both or neither.
-- KEYS: the positions of all groups
-- ARGV: entries a list may hold, and bytes; the group, its list, the position that the caller expects, the one after all
--   messages, then for each message: the position after it, its value
-- Returns: the position now, how many were pushed, and why not all: "full", the store's error, or "" (another position)
local entries_max, bytes_max, group, list = tonumber(ARGV[1]), tonumber(ARGV[2]), ARGV[3], ARGV[4]
local position = redis.call("HGET", KEYS[1], group) or ""
if position ~= ARGV[5] then return { position, 0, "" } end
local pushed, why = 0, ""
if #ARGV > 6 then
  local length = redis.pcall("LLEN", list)
  if type(length) == "table" then return { position, 0, length.err } end
  local bytes = length > 0 and tonumber(redis.pcall("MEMORY", "USAGE", list, "SAMPLES", 0)) or 0 -- some hosts forbid it
  for i = 7, #ARGV, 2 do
    if length + pushed >= entries_max or bytes >= bytes_max then
      why = "full"
      break
    end
    redis.call("LPUSH", list, ARGV[i + 1])
    position, pushed, bytes = ARGV[i], pushed + 1, bytes + #ARGV[i + 1]
  end
end
if why == "" then position = ARGV[6] end
if position ~= ARGV[5] then redis.call("HSET", KEYS[1], group, position) end
return { position, pushed, why }
