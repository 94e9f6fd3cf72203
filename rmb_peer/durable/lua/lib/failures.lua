-- The receiver's record of the one-way messages that its handlers have failed.
local failures = {}
local FAILURES_MAX, COMMANDS_MAX, OUTCOMES_S = 20000, 32, 30 * 86400
local FAILING, ASKING = durable.FAILURE_SENDERS, durable.RESEND_SENDERS

local function errors_key(twin) return durable.FAILURE_ERRORS_PREFIX .. twin end
local function uids_key(twin, command) return durable.FAILURES_PREFIX .. twin .. " " .. command end
local function asked_key(twin) return durable.RESEND_ASKED_PREFIX .. twin end
local function outcomes_key(twin) return durable.RESEND_OUTCOMES_PREFIX .. twin end

-- Forgets the commands of a sender that have no failure left. Returns the number of its failures, and the newest mark.
function failures.tidy(twin)
  local total, newest = 0, 0
  for _, command in ipairs(redis.call("HKEYS", errors_key(twin))) do
    local last = redis.call("ZRANGE", uids_key(twin, command), -1, -1, "WITHSCORES")[2]
    if last then
      total, newest = total + redis.call("ZCARD", uids_key(twin, command)), math.max(newest, tonumber(last))
    else
      redis.call("HDEL", errors_key(twin), command)
    end
  end
  if total == 0 then redis.call("SREM", FAILING, twin) end
  if redis.call("EXISTS", asked_key(twin)) == 0 then redis.call("SREM", ASKING, twin) end
  return total, newest
end

function failures.note(twin, command, uid, text)
  local total, newest = failures.tidy(twin)
  local errors, now = errors_key(twin), redis.call("TIME")
  if redis.call("HEXISTS", errors, command) == 0 and redis.call("HLEN", errors) >= COMMANDS_MAX then return end
  if total >= FAILURES_MAX then return end
  local mark = math.max(newest + 1, now[1] * 1000 + math.floor(now[2] / 1000))
  redis.call("ZADD", uids_key(twin, command), string.format("%.0f", mark), uid)
  redis.call("HSET", errors, command, text)
  redis.call("SADD", FAILING, twin)
  for _, field in ipairs(total == 0 and redis.call("HKEYS", outcomes_key(twin)) or {}) do -- none of them is left now
    local outcome = cjson.decode(field)[1]
    if outcome ~= "RESENT" and outcome ~= "GONE" then redis.call("HDEL", outcomes_key(twin), field) end
  end
end

-- Asks for the failures of these commands, up to the mark `last`.
function failures.ask(twin, last, ...)
  if redis.call("EXISTS", asked_key(twin)) == 0 then redis.call("DEL", outcomes_key(twin)) end
  for _, command in ipairs({ ... }) do
    local rows = redis.call("ZRANGE", uids_key(twin, command), "-inf", last, "BYSCORE", "WITHSCORES")
    for at = 1, #rows, 2 do redis.call("ZADD", asked_key(twin), rows[at + 1], cjson.encode({ rows[at], command })) end
    if rows[1] then redis.call("SADD", ASKING, twin) end
  end
end

-- Takes triples: an asked member, its outcome, and "1" if that ends the failure.
function failures.settle(twin, ...)
  local words = { ... }
  for at = 1, #words, 3 do
    if redis.call("ZREM", asked_key(twin), words[at]) == 1 then
      local uid, command = unpack(cjson.decode(words[at]))
      redis.call("HINCRBY", outcomes_key(twin), cjson.encode({ words[at + 1], command }), 1)
      if words[at + 2] == "1" then redis.call("ZREM", uids_key(twin, command), uid) end
    end
  end
  redis.call("EXPIRE", outcomes_key(twin), OUTCOMES_S)
  failures.tidy(twin)
end

-- Forgets the failures of a command up to the mark `last`, and returns their number. Those that are asked stay asked.
function failures.acknowledge(twin, last, command)
  local count = redis.call("ZREMRANGEBYSCORE", uids_key(twin, command), "-inf", last)
  for _, field in ipairs(count > 0 and redis.call("HKEYS", outcomes_key(twin)) or {}) do
    if cjson.decode(field)[2] == command then redis.call("HDEL", outcomes_key(twin), field) end
  end
  failures.tidy(twin)
  return count
end
