-- Pushes a request to its service's list, which must outlive it unless `life_s` is 0.
local function put_back(push, queue, entry, life_s)
  local left_s = redis.call(push, queue, entry) > 1 and redis.call("TTL", queue) or 0
  if life_s == 0 then
    if left_s > 0 then redis.call("PERSIST", queue) end
  elseif left_s >= 0 and left_s < life_s then
    redis.call("EXPIRE", queue, keys.SERVICE_LIST_S)
  end
end
