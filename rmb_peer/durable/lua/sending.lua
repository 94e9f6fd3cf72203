-- The sender's steps on its queues. ARGV: the name of a step, then its arguments.
--@include lib/queue.lua
local steps = {}

-- Returns whether a queued message is a report. Its record then begins with `message.kind`, which a request omits.
local function is_report(id)
  return string.find(redis.call("GETRANGE", durable.MESSAGE_PREFIX .. id, 0, 7), "^\10[\128-\255]*[\1-\127]\8") ~= nil
end

-- Returns the ids and scores of the reports among the next `count_max` messages. It skips leading requests for good,
-- so that repeated calls get past any number of them.
local function first_reports(destination, count_max)
  local queue, state, reports = durable.QUEUE_PREFIX .. destination, durable.STATE_PREFIX .. destination, {}
  local start, skipped = redis.call("HGET", state, "requests") or 0, nil
  local found = redis.call("ZRANGE", queue, "(" .. start, "+inf", "BYSCORE", "LIMIT", 0, count_max, "WITHSCORES")
  for i = 1, #found, 2 do
    if is_report(found[i]) then
      reports[#reports + 1] = found[i]
      reports[#reports + 1] = found[i + 1]
    elseif #reports == 0 then
      skipped = found[i + 1]
    end
  end
  if skipped then redis.call("HSET", state, "requests", skipped) end
  return reports, skipped and #reports == 0
end

-- Makes a batch of the first of the messages `found` (ids and scores), and records that it may arrive. Messages of
-- another series, or beyond `bytes_max`, are left for the next batch; expired ones are skipped for good.
-- Messages with files come alone, or up to `files_max` of them with `piece_bytes` in all. Only the first is recorded.
-- It is `unfinished`, and so cannot have arrived, from its first selection until `steps.finish`.
-- Returns: the score of the last recorded message, the bytes of the batch, 0, then the id and deadline of each message
local function batch_of(destination, found, bytes_max, now_s, files_max, piece_bytes)
  local batch, series, file, file_bytes = { 0, 0, 0 }, nil, nil, 0
  for i = 1, #found, 2 do
    local id = found[i]
    local deadline = redis.call("ZSCORE", durable.DEADLINES, id) or "0"
    if tonumber(deadline) > tonumber(now_s) then
      local size, its_series = redis.call("STRLEN", durable.MESSAGE_PREFIX .. id), string.match(id, " (%S+) %S+ %S+$")
      if series and (its_series ~= series or batch[2] + size > tonumber(bytes_max)) then break end
      local file_size = file_of(id)
      file_bytes = file_bytes + (file_size or 0)
      if series and (not file ~= not file_size or file and file_bytes > tonumber(piece_bytes)) then break end
      if not file then batch[1], file = found[i + 1], file_size and id end
      series, batch[2] = its_series, batch[2] + size
      batch[#batch + 1] = id
      batch[#batch + 1] = deadline
      if file and #batch >= 3 + 2 * tonumber(files_max) then break end
    else
      redis.call("ZADD", durable.DEADLINES, "LT", 0, id) -- even if the clock goes back
    end
  end
  local state = durable.STATE_PREFIX .. destination
  if series and tonumber(batch[1]) > tonumber(redis.call("HGET", state, "sent") or 0) then
    redis.call("HSET", state, "sent", batch[1])
    if file then redis.call("HSET", state, "unfinished", file) end
  end
  return batch
end

-- Returns the queues of the destination `alias` that may have messages with the same ordering key as those in `queue`.
local function matching_queues(queue, alias)
  if not string.find(queue, "/") then return { alias } end
  if not durable_lanes(queue) then return {} end
  local own = redis.call("HMGET", durable.STATE_PREFIX .. queue, "key", "shared")
  local found = {}
  for _, lane in ipairs(redis.call("SMEMBERS", durable.LANES_PREFIX .. alias)) do
    local other = redis.call("HMGET", durable.STATE_PREFIX .. lane, "key", "shared")
    if own[1] == other[1] or own[2] == "1" or other[2] == "1" then found[#found + 1] = lane end
  end
  return found
end

-- Returns the score of the oldest message at `aliases`, a list with spaces, that those in `queue` must not overtake.
local function oldest_at(aliases, queue)
  local oldest
  for alias in string.gmatch(aliases, "%S+") do
    for _, other in ipairs(matching_queues(queue, alias)) do
      local score = redis.call("ZRANGE", durable.QUEUE_PREFIX .. other, 0, 0, "WITHSCORES")[2]
      if score and (not oldest or tonumber(score) < tonumber(oldest)) then oldest = score end
    end
  end
  return oldest or "+inf"
end

-- Selects the batch that follows the message `after` ("" for the first). The batch is empty if `after` is not queued:
-- Redis may have been restored, and have other messages before its place. `source` is the twin that sends it.
-- The third value is 1 if the batch reaches the end of the queue.
function steps.next(destination, after, count_max, bytes_max, now_s, source, aliases, files_max, piece_bytes)
  local queue = durable.QUEUE_PREFIX .. destination
  local start = after == "" and 0 or redis.call("ZSCORE", queue, after)
  if not start then return { 0, 0, 0 } end
  local last = oldest_at(aliases, destination)
  local found = redis.call("ZRANGE", queue, "(" .. start, last, "BYSCORE", "LIMIT", 0, count_max, "WITHSCORES")
  if #found > 0 then redis.call("HSET", durable.STATE_PREFIX .. destination, "source", source) end
  local batch = batch_of(destination, found, bytes_max, now_s, files_max, piece_bytes)
  if last == "+inf" and #found < 2 * count_max and #batch > 3 and batch[#batch - 1] == found[#found - 1] then batch[3] = 1 end
  return batch
end

-- Selects a batch of the oldest reports. Returns nothing if it has only skipped requests, and must be called again.
function steps.reports(destination, count_max, bytes_max, now_s)
  local found, only_skipped = first_reports(destination, count_max)
  return only_skipped and {} or batch_of(destination, found, bytes_max, now_s)
end

-- Returns the ids and scores of the next messages above the score `after` that were never sent.
function steps.unsent(destination, after, count_max)
  local queue, sent = durable.QUEUE_PREFIX .. destination, redis.call("HGET", durable.STATE_PREFIX .. destination, "sent")
  local start = sent and tonumber(sent) > tonumber(after) and sent or after
  return redis.call("ZRANGE", queue, "(" .. start, "+inf", "BYSCORE", "LIMIT", 0, count_max, "WITHSCORES")
end

-- Records that the last pieces of files may arrive, up to the first message that has ended.
-- Returns: for each, the score of its message, and 1 if no last piece could arrive before, else 0
function steps.finish(now_s, ...)
  local destination, found = durable_destination((...)), {}
  local state = durable.STATE_PREFIX .. destination
  local sent, unfinished = unpack(redis.call("HMGET", state, "sent", "unfinished"))
  for i, id in ipairs({ ... }) do
    local score = redis.call("ZSCORE", durable.QUEUE_PREFIX .. destination, id)
    if not score or tonumber(redis.call("ZSCORE", durable.DEADLINES, id) or 0) <= tonumber(now_s) then break end
    local is_unsent = tonumber(score) > tonumber(sent or 0)
    if is_unsent then redis.call("HSET", state, "sent", score) end
    if id == unfinished then redis.call("HDEL", state, "unfinished") end
    found[i] = { score, (is_unsent or id == unfinished) and 1 or 0 }
  end
  return found
end

-- Sets a field of a queue's state, unless the queue is gone.
function steps.note(destination, field, value)
  local state = durable.STATE_PREFIX .. destination
  return redis.call("EXISTS", state) == 1 and redis.call("HSET", state, field, value) or 0
end

-- Adds a twin to the latest `count_max` receivers.
function steps.receiver(twin, now_s, count_max)
  redis.call("ZADD", durable.RECEIVERS, now_s, twin)
  return redis.call("ZREMRANGEBYRANK", durable.RECEIVERS, 0, -count_max - 1)
end

-- Returns the records of messages, or "" for one that is not queued. It stops after `bytes_max`.
function steps.read(bytes_max, ...)
  local records, bytes = {}, 0
  for i, id in ipairs({ ... }) do
    records[i] = redis.call("GET", durable.MESSAGE_PREFIX .. id) or ""
    bytes = bytes + #records[i]
    if bytes > tonumber(bytes_max) then break end
  end
  return records
end

-- Lowers the deadlines of messages; one in the past keeps them from being sent. It stops after `bytes_max`.
-- Returns: for each message, its state (-1 if it is not queued, 1 if it may have arrived, 2 if only a part of its file
-- may have, else 0) and its record.
-- A later read could miss the record, because an acknowledgement or a sweep may remove the message at any time.
function steps.stop(bytes_max, deadline, ...)
  local found, bytes = {}, 0
  for i, id in ipairs({ ... }) do
    local destination = durable_destination(id)
    local order = redis.call("ZSCORE", durable.QUEUE_PREFIX .. destination, id)
    if order then
      redis.call("ZADD", durable.DEADLINES, "LT", deadline, id)
      local sent, unfinished = unpack(redis.call("HMGET", durable.STATE_PREFIX .. destination, "sent", "unfinished"))
      local record = redis.call("GET", durable.MESSAGE_PREFIX .. id) or ""
      found[i] = { id == unfinished and 2 or tonumber(order) <= tonumber(sent or 0) and 1 or 0, record }
      bytes = bytes + #record
      if bytes > tonumber(bytes_max) then break end
    else
      durable_remove(id) -- from the indexes, if its queue was deleted by hand
      found[i] = { -1, "" }
    end
  end
  return found
end

return run(function()
  redis.call("DEL", KEYS[1]) -- after a first write, Redis runs a script even if it is out of memory: queues must drain
  return steps[ARGV[1]](unpack(ARGV, 2))
end)
