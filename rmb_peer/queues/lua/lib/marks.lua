-- Deduplication marks.
-- A mark has a digest, and the name of a key of its own, which format 1 and streams use. The digests that expire at about the
-- same time share a set. All sets are searched, because a resent message may have another lifetime.

-- Runs a command with any number of items, although unpack has a limit of some thousands.
local function call_with(command, key, items)
  for at = 1, #items, 1000 do redis.call(command, key, unpack(items, at, math.min(at + 999, #items))) end
end

-- Returns the digests of the stored marks, as keys of a table, and a table from the expiry time of each set to its text.
-- Further string keys may follow the names of the marks. Those that exist are in the first table by name.
local function find_marks(digests, names)
  local seen, times = {}, {}
  for before = 0, #names - 1, 1000 do
    local last = math.min(before + 1000, #digests)
    local values = redis.call("MGET", keys.MARKS, unpack(names, before + 1, math.min(before + 1000, #names)))
    for i = 2, #values do
      if values[i] then seen[digests[before + i - 1] or names[before + i - 1]] = true end
    end
    for time in (before < last and values[1] or ""):gmatch("%d+") do
      times[tonumber(time)] = time
      local found = redis.call("SMISMEMBER", keys.MARKS .. ":" .. time, unpack(digests, before + 1, last))
      for i = 1, #found do
        if found[i] == 1 then seen[digests[before + i]] = true end
      end
    end
  end
  return seen, times
end

-- Stores lists of digests, given by their lifetime. Rounding adds up to two thirds of it, or a minute, so that few sets exist.
local function store_marks(by_life, times)
  local now, is_changed = tonumber(redis.call("TIME")[1]), false
  for at, time in pairs(times) do
    if at <= now then
      redis.call("UNLINK", keys.MARKS .. ":" .. time) -- before its expiry, which may block Redis while it frees a large set
      times[at], is_changed = nil, true
    end
  end
  for life_s, digests in pairs(by_life) do
    local step = 64
    while 3 * step < life_s do step = 2 * step end
    local at = (math.floor((now + life_s) / step) + 1) * step
    local is_new = not times[at]
    if is_new then times[at], is_changed = string.format("%u", at), true end
    local key = keys.MARKS .. ":" .. times[at]
    call_with("SADD", key, digests)
    if is_new then redis.call("EXPIREAT", key, at + 10) end
  end
  if is_changed then
    local all = {}
    for _, time in pairs(times) do all[#all + 1] = time end
    redis.call("SET", keys.MARKS, table.concat(all, " "))
    if redis.call("HGET", keys.FORMAT, "version") ~= "3" then -- `unneeded_files.lua` lowers that
      redis.call("HSET", keys.FORMAT, "version", 2, "release", "0.5.0") -- a reader of format 1 would miss the marks
    end
  end
end
