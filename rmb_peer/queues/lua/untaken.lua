-- Finds durable messages in a part of a list, or of the retry set. With "remove", they have expired, and leave the list.
-- ARGV: the list, index of the first entry, number of entries, "remove" or "", then the messages' names
-- Returns: the index of the next entry plus 1, or 0 at the end of the list; then the names found
--@include lib/waiting.lua
local list, first, count, due = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3]), {}
for i = 5, #ARGV do due[ARGV[i]] = true end

local function note_unfinished(one)
  local owed, before_now = keys.OWED_PREFIX .. one.name, one.stored:sub(1, one.stored:find(',"now":', 1, true) or 0)
  local has_error, last_error = pcall(cjson.decode, before_now:match('"last_error":(".*"),$')) -- `retry.lua`
  redis.call("HSET", owed, "unfinished", 1)
  if has_error then redis.call("HSET", owed, "last_error", last_error) end
end

local entries = redis.pcall(list == keys.LATER and "ZRANGE" or "LRANGE", list, first, first + count - 1)
local following, found = first + count, { 0 }
for _, entry in ipairs(entries) do
  local one = request_in(list, entry)
  if one and due[one.name] and is_owed(one) then
    found[#found + 1] = one.name
    if ARGV[4] == "remove" then
      following = following - redis.call("LREM", list, -1, entry)
      note_ending(one, "expired")
      if not is_new(one) then note_unfinished(one) end
    end
  end
end
if #entries == count then found[1] = following + 1 end
return found
