-- Pushes topic messages to subscribers' lists, dropping duplicates and reporting gaps in the `missed` field.
-- A message that does not fit into a full list counts as missed from then on. gossip/DESIGN.md explains runs.
-- KEYS: the write counter; other key names come with the messages, so Redis Cluster is not supported
-- ARGV: length limit of a list without a reader, that of any list (0: all are full), Unix milliseconds, then for each message:
--   list, key of its delivery positions, publisher and topic, epoch, number,
--   "m" a message, "o" an old message, only for lists that had others of this publisher, "n" no message, only a gap report
--   value: JSON up to the value of its last key, `missed`
--   run (0: none), first number of the run, time of sending, first number that the gateway remembers pushing (0: none)
-- Returns: for each 0 pushed, 1 duplicate, 2 the list is full, 3 not a list, or its program has gone, 4 too old,
--   5 no room; then the write counter
-- Two fields per publisher: "epoch number", and under "runs " the same, then run, time, and " run:number" of earlier runs.
--@include rmb_peer/store/lua/lib/despite_full.lua
--@include lib/list_room.lua
--@include lib/topic_reader.lua
if values.DESPITE_FULL then despite_full() end
read_room()
local unread_max, entries_max, now = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local RETENTION_MS, EARLIER_BYTES_MAX = 600000, 1024
local BACKLOG_FRACTION = 1 / LEFT_MULTIPLE -- beyond `unread_max`, a list leaves as much room as it takes
local readers = {}

-- Whether a time is so far ahead of our clock that one of the two clocks is wrong.
local function is_future(at) return at > now + RETENTION_MS end

local function read_position(given, author, sent_at)
  local fields = redis.call("HMGET", given, author, "runs " .. author)
  local epoch, number = string.match(fields[1] or "", "^(%d+) (%d+)$")
  if not epoch then return nil end
  local run, at, earlier = string.match(fields[2] or "", "^" .. fields[1] .. " (%d+) (%d+)(.*)$")
  at = tonumber(at or epoch)
  if at > now and not is_future(sent_at) then at = now - RETENTION_MS end -- written under a wrong clock
  return { epoch = tonumber(epoch), number = tonumber(number), run = tonumber(run or 0), at = at, earlier = earlier or "" }
end

-- Returns an outcome if the message is dropped; else nil, the next expected number, whether numbers restart, earlier runs.
local function follow(last, epoch, number, run, run_first, sent_at)
  if epoch == last.epoch and (run == last.run or run == 0 or last.run == 0) then
    if number <= last.number then return 1 end
    return nil, last.number + 1, false, last.earlier
  end
  local id, last_id = run > 0 and run or epoch, last.run > 0 and last.run or last.epoch
  local had = tonumber(string.match(last.earlier, string.format(" %.0f:(%%d+)", id)) or "")
  if had and number <= had then return 1 end
  local continues = not had and epoch == last.epoch and run_first > last.number
  if not continues and (had or id < last_id) and (sent_at <= last.at or is_future(sent_at)) then return 4 end
  local earlier = string.format(" %.0f:%.0f", last_id, last.number) .. last.earlier
  if #earlier > EARLIER_BYTES_MAX then earlier = string.match(string.sub(earlier, 1, EARLIER_BYTES_MAX), "^(.*) ") end
  if continues then return nil, last.number + 1, false, earlier end
  return nil, had and had + 1 or epoch == last.epoch and math.max(run_first, 1) or 1, true, earlier
end

local function deliver(list, given, author, epoch, number, kind, value, run, run_first, sent_at, since)
  epoch, number, run, sent_at, since = tonumber(epoch), tonumber(number), tonumber(run), tonumber(sent_at), tonumber(since)
  local last = read_position(given, author, sent_at)
  local first, restarted, earlier = since > 0 and math.min(since, number) or number, false, ""
  if last then
    local dropped
    dropped, first, restarted, earlier = follow(last, epoch, number, run, tonumber(run_first), sent_at)
    if dropped then return kind == "m" and dropped or 1 end
  elseif kind == "o" and since == 0 then
    return 1
  end
  local length = redis.pcall("LLEN", list)
  if type(length) == "table" then return 3 end
  readers[given] = readers[given] or { length = length, credit = reader_credit(given, length) }
  local is_full = length >= entries_max or (length >= unread_max and readers[given].credit == 0)
  local fraction = length >= unread_max and BACKLOG_FRACTION or 1
  -- A gap report waits until the list has really shrunk, because the free memory wavers.
  if is_full or not take_room(list, length, value, kind == "n" and fraction / 2 or fraction) then
    if not last then redis.call("HSET", given, author, string.format("%.0f %.0f", epoch, first - 1)) end
    return is_full and 2 or 5
  end
  local last_missed = kind == "n" and number or number - 1
  local missed = first <= last_missed and string.format("[%.0f,%.0f]", first, last_missed) or "null"
  readers[given].length = redis.call("LPUSH", list, value .. missed .. (restarted and ',"restarted":true}' or "}"))
  if length > 0 then redis.call("PERSIST", list) end -- an unread error may have set an expiry, but the list is in use
  local position = string.format("%.0f %.0f", epoch, number)
  local at = math.max(last and last.at or 0, math.min(sent_at, now))
  redis.call("HSET", given, author, position, "runs " .. author, string.format("%s %.0f %.0f%s", position, run, at, earlier))
  return 0
end

local outcomes = {}
for i = 4, #ARGV, 11 do outcomes[#outcomes + 1] = deliver(unpack(ARGV, i, i + 10)) end
for given, reader in pairs(readers) do note_reader(given, reader.length, reader.credit) end
outcomes[#outcomes + 1] = redis.call("INCR", KEYS[1])
return outcomes
