-- Limits each list to a multiple of the memory that is left, so the largest lists stop first. See `list_room.py`.
local LEFT_MULTIPLE, list_bytes = 8, {}
local left_bytes, used_bytes, always_bytes

-- Takes the last three of ARGV: the bytes that are left, the bytes in use, and the bytes that any list may hold.
local function read_room()
  always_bytes = tonumber(table.remove(ARGV))
  used_bytes = tonumber(table.remove(ARGV))
  left_bytes = tonumber(table.remove(ARGV))
end

-- Returns whether a list is below `fraction` of its limit, and if so, counts the value as pushed.
local function take_room(list, length, value, fraction)
  local limit_bytes = fraction * math.max(always_bytes, LEFT_MULTIPLE * left_bytes)
  if length > 0 and used_bytes >= limit_bytes then
    list_bytes[list] = list_bytes[list]
      or tonumber(redis.pcall("MEMORY", "USAGE", list, "SAMPLES", 0)) -- some hosts forbid it
      or length * math.max(#value, #redis.call("LINDEX", list, 0))
    if list_bytes[list] >= limit_bytes then return false end
    list_bytes[list] = list_bytes[list] + #value
  end
  left_bytes = left_bytes - #value
  used_bytes = used_bytes + #value
  return true
end
