-- Finds the places in the directory that have or ever had one of some labels.
-- KEYS: labels
-- ARGV: the labels
-- Returns: `<label> <place>` for each
local found = {}
for _, label in ipairs(ARGV) do
    for _, member in ipairs(redis.call('ZRANGEBYLEX', KEYS[1], '[' .. label .. ' ', '(' .. label .. '!')) do
        found[#found + 1] = member
    end
end
return found
