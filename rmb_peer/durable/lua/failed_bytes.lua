-- Returns the size of the copies of failed messages whose reports wait in the queues ARGV.
local bytes = 0
for _, queue in ipairs(ARGV) do bytes = bytes + (redis.call("HGET", durable.STATE_PREFIX .. queue, "failed") or 0) end
return bytes
