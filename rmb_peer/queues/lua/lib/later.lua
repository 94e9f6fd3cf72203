-- The members of the retry set; see `LATER` in `keys.py`, and `received/formats.py`.
local function later_member(stamp, command, entry) return stamp .. ":" .. #command .. ":" .. command .. entry end

-- The time keeps identical entries distinct.
local function retry_member(is_given_back, command, entry)
  local time = redis.call("TIME")
  return later_member(string.format("%s%s%06d", is_given_back and "0" or "", time[1], time[2]), command, entry)
end

-- Scheduled messages with the same time keep the order of this count.
local function scheduled_member(command, entry, count)
  return later_member(string.format("%017d", count or redis.call("INCR", keys.SCHEDULED_COUNT)), command, entry)
end

-- Returns the command, the position of the request, and "scheduled", "given back" or "crashed"; nothing if it is invalid.
local function read_member(member)
  local zeros, size, first = member:match("^(0?0?)%d+:(%d+):()")
  if not size or first + size > #member + 1 then return end
  return member:sub(first, first + size - 1), first + size, zeros == "00" and "scheduled" or zeros == "0" and "given back" or "crashed"
end

-- ZREM would write the payload to the disk again.
local function remove_rank(rank) return rank and redis.call("ZREMRANGEBYRANK", keys.LATER, rank, rank) end

local function remove_member(member) return remove_rank(redis.call("ZRANK", keys.LATER, member)) end
