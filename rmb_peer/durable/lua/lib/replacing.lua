-- Finds and removes the waiting messages that later ones replace.
-- Nothing is indexed for it, so other messages cost nothing.
-- An original is a table with `uid` and `list`. One that waits also has `place`, `stored` and `entry`.
--@include rmb_peer/queues/lua/lib/waiting.lua

-- Returns the originals that hold the keys of the table `lists`, which has the list for each key.
local function holders(twin, lists)
  local PAGE, found, missing, first = 500, {}, 0, 0
  for _ in pairs(lists) do missing = missing + 1 end
  while missing > 0 do
    local names = redis.call("ZRANGE", keys.OWED_ONE_WAY_PREFIX .. twin, first, first + PAGE - 1)
    for _, name in ipairs(names) do
      local key = redis.call("HGET", keys.OWED_PREFIX .. name, "key")
      if lists[key] and not found[key] and redis.call("HEXISTS", keys.OWED_PREFIX .. name, "freed") == 0 then
        found[key], missing = { uid = name:sub(#twin + 2), list = lists[key] }, missing - 1
      end
    end
    if #names < PAGE then break end
    first = first + PAGE
  end
  return found
end

-- Fills in where each of these originals waits, unless a worker has had it. Each place is read at most once.
local function locate(twin, originals, now_s)
  local sought, times = {}, {}
  for _, original in pairs(originals) do
    local start_s = tonumber(redis.call("ZSCORE", keys.OWED_ONE_WAY_PREFIX .. twin, twin .. " " .. original.uid))
    if start_s then sought[original.uid], times[math.max(start_s, now_s)] = original, true end
  end

  local function examine(place, stored)
    local one = request_in(place, stored)
    local original = one and one.may_be_new and one.source == twin and sought[one.uid]
    if not original or original.list ~= one.list then return end
    sought[one.uid] = nil
    if is_new(one) then original.place, original.stored, original.entry = place, stored, entry_of(one) end
  end

  for time_s in pairs(redis.call("TYPE", keys.LATER).ok == "zset" and times or {}) do
    local first = time_s > now_s and redis.call("ZCOUNT", keys.LATER, "-inf", "(" .. time_s) or 0
    for rank = first, redis.call("ZCOUNT", keys.LATER, "-inf", time_s) - 1 do
      if not next(sought) then return end
      examine(keys.LATER, redis.call("ZRANGE", keys.LATER, rank, rank)[1])
    end
  end

  local lengths = {}
  for _, original in pairs(sought) do lengths[original.list] = tonumber(redis.pcall("LLEN", original.list)) end
  for list, length in pairs(lengths) do
    for index = 0, length - 1 do
      if not next(sought) then return end
      examine(list, redis.call("LINDEX", list, index))
    end
  end
end

local refunds = {} -- the list and size of each entry that has left a service's list

-- Removes an original that waits, and frees its key. `receiving/reports.py` then reports that it was replaced.
local function remove_original(original)
  take_out(original.place, original.stored, "replaced")
  if original.place == original.list then refunds[#refunds + 1] = { original.list, #original.entry } end
end
