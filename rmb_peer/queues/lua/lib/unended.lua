-- Finds the handlers that the next version of a key must wait for.
-- Returns a table by "<twin> <stem>", and the notes whose handlers have ended. See `UNENDED` in `keys.py`.
--@include lib/attempts.lua
--@include lib/entry.lua
local function unended_handlers()
  local running, ended, notes = {}, {}, redis.pcall("HGETALL", keys.UNENDED)
  for i = 1, #notes, 2 do
    local twin, stem, uid, digest = notes[i + 1]:match("^(%d+) (%x+) (%S+) (%x*)$")
    local one = { lease = notes[i], command = leased_command(notes[i]), digest = digest }
    local is_running = twin and one.command and redis.pcall("SISMEMBER", keys.LEASES, one.lease) == 1
    if twin and one.command and digest ~= "" then
      local entry = redis.pcall("LINDEX", one.lease, 0)
      local head = type(entry) == "string" and read_head(entry)
      is_running = head and head.uid == uid
    end
    if is_running then
      one.name, running[twin .. " " .. stem] = twin .. " " .. uid, one
      running[#running + 1] = one
    else
      ended[#ended + 1] = one
    end
  end
  return running, ended
end
