-- Returns the result of `find_packed` for each uid in ARGV.
--@include lib/answered.lua
local found = {}
for i = 1, #ARGV do found[i] = find_packed(ARGV[i]) end
return found
