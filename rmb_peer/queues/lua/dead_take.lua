-- Deletes the dead letter `id`, unless the operator has given it up; it follows `dead_index.lua` inside a function.
-- Returns: whether it was deleted
local given_up = string.match(totals["acknowledged:letter"] or "", "^%d+%-%d+$")
if given_up and #redis.call("XRANGE", DEAD, id, given_up, "COUNT", 1) > 0 then return false end
local existed = remove(id)
save()
return existed
