-- A received request where it waits or runs, and what happens when it leaves without a response.
--@include lib/attempts.lua
--@include lib/entry.lua
--@include lib/free_key.lua
--@include lib/later.lua

-- What each ending does to the record of a durable message (`OWED_PREFIX` in `keys.py`). DESIGN.md has the whole table.
-- `frees_key` and `untaken` apply only if no worker has had the message, since it may have run.
local ENDINGS = {
  cancelled = { frees_key = true,  untaken = false,      keeps_copy = false, reports_now = false },
  declined  = { frees_key = true,  untaken = "1",        keeps_copy = false, reports_now = false },
  replaced  = { frees_key = true,  untaken = "replaced", keeps_copy = false, reports_now = true },
  denied    = { frees_key = false, untaken = "denied",   keeps_copy = true,  reports_now = true },
  departed  = { frees_key = true,  untaken = false,      keeps_copy = false, reports_now = false },
  expired   = { frees_key = false, untaken = "1",        keeps_copy = true,  reports_now = false },
}

-- Describes the value `stored` of a list or of the retry set, like `read_head`. It adds `place`; `list`, which is its service's;
-- and `may_be_new`, unless its place shows that a worker has had it.
local function request_in(place, stored)
  local command, from, kind = leased_command(place), 1, nil
  if place == keys.LATER then command, from, kind = read_member(stored) end
  local one = from and read_head(stored, from)
  if not one then return end
  one.place = place
  one.list, one.may_be_new = command and keys.COMMAND_PREFIX .. command or place, not command or kind == "scheduled"
  return one
end

local function entry_of(one) return one.from == 1 and one.stored or one.stored:sub(one.from) end

local function is_new(one) return one.may_be_new and not has_had_worker(entry_of(one)) end

local function is_owed(one) return redis.call("EXISTS", keys.OWED_PREFIX .. one.name) == 1 end

-- Records why a request leaves, in the script that removes it, so that a crash cannot come between the two.
-- Returns any key that this has freed.
local function note_ending(one, ending)
  if not is_owed(one) then return end
  local rule, owed, is_untaken = ENDINGS[ending], keys.OWED_PREFIX .. one.name, is_new(one)
  if rule.untaken and is_untaken then redis.call("HSET", owed, "untaken", rule.untaken) end
  local copy_s = rule.keeps_copy and redis.call("HGET", owed, "copy_s")
  if copy_s then redis.call("SET", keys.FAILED_PREFIX .. one.name, entry_of(one), "EX", copy_s) end
  if rule.reports_now then redis.call("ZADD", keys.OWED_DEADLINES, "XX", 0, one.name) end
  return rule.frees_key and is_untaken and free_key(one)
end

-- Removes a value from its place, and notes any ending if it is a request.
local function take_out(place, stored, ending)
  if place == keys.LATER then remove_member(stored) else redis.call("LREM", place, 1, stored) end
  local one = ending and request_in(place, stored)
  if one then note_ending(one, ending) end
end
