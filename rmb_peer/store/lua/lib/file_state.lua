-- Writes that skip the append-only file (`store/heartbeats.py`).
-- `file_state` returns nothing if every write must be saved. Otherwise it returns a text that changes with each restart
-- and each rewrite of the file. The text of `file_end` also changes with each saved write of an earlier command.
local function file_state()
  local is_known, is_allowed = pcall(function() return redis.set_repl and redis.acl_check_cmd('INFO') end)
  local info = is_known and is_allowed and redis.pcall('INFO', 'persistence', 'replication')
  if type(info) ~= 'string' then return end
  local function field(name)
    local _, at = info:find('\n' .. name .. ':', 1, true)
    return at and info:match('^%w+', at + 1)
  end
  local run, rewrites = field('master_replid'), field('aof_rewrites')
  local size, buffered = field('aof_current_size'), field('aof_buffer_length')
  if run and rewrites and size and buffered and field('connected_slaves') == '0' then
    return run .. ' ' .. rewrites, run .. ' ' .. rewrites .. ' ' .. size + buffered
  end
end
local function file_end()
  local _, position = file_state()
  return position
end
local function may_have_restarted(earlier_end)
  local file = file_state()
  return not file or file:match('^%w+') ~= earlier_end:match('^%w+')
end
local function write(is_saved, ...)
  if is_saved then return redis.call(...) end
  redis.set_repl(redis.REPL_REPLICA)
  redis.call(...)
  redis.set_repl(redis.REPL_ALL)
end
