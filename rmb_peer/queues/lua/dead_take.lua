-- Deletes the dead letter `id`; one that the operator has given up only with `even_given_up`.
-- It follows `dead_index.lua` inside a function.
-- Returns: whether it was deleted
local given_up = not even_given_up and string.match(totals["acknowledged:letter"] or "", "^%d+%-%d+$")
if given_up and #redis.call("XRANGE", DEAD, id, given_up, "COUNT", 1) > 0 then return false end
local existed = remove(id)
save()
return existed
