-- Finds requests in a part of a list, or of the retry set. With "remove", it removes them and marks them as untaken or unfinished.
-- ARGV: prefix of the records and of the copies (`failed_copies.py`),
--   the list, index of the first entry, number of entries, "remove" or "", then the requests' names
-- Returns: the index of the next entry plus 1, or 0 at the end of the list; then the names found
local list, first, count, due = ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5]), {}
for i = 7, #ARGV do due[ARGV[i]] = true end
local is_set = list == keys.LATER -- its members have a prefix
local entries = redis.pcall(is_set and "ZRANGE" or "LRANGE", list, first, first + count - 1)
local following, found = first + count, { 0 }
for _, entry in ipairs(entries) do
  local uid, twin = string.match(entry, (is_set and "" or "^") .. '{"ver":1,"ref":"([^"]*)","src":"(%d+)"')
  local name = uid and twin .. " " .. uid
  if name and due[name] and redis.call("EXISTS", ARGV[1] .. name) == 1 then
    found[#found + 1] = name
    if ARGV[6] == "remove" then
      following = following - redis.call("LREM", list, -1, entry)
      local was_taken = redis.call("EXISTS", keys.TRIES_PREFIX .. redis.sha1hex(entry)) == 1
      redis.call("HSET", ARGV[1] .. name, was_taken and "unfinished" or "untaken", 1)
      local head = was_taken and entry:sub(1, entry:find(',"now":', 1, true) or 0) or ""
      local has_error, last_error = pcall(cjson.decode, head:match('"last_error":(".*"),$')) -- `retry.lua`
      if has_error then redis.call("HSET", ARGV[1] .. name, "last_error", last_error) end
      local copy_s = redis.call("HGET", ARGV[1] .. name, "copy_s")
      if copy_s then redis.call("SET", ARGV[2] .. name, entry, "EX", copy_s) end
    end
  end
end
if #entries == count then found[1] = following + 1 end
return found
