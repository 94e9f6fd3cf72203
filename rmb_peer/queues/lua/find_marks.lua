-- Returns whether each mark exists.
-- ARGV: the JSON array [digests, names], then the uids whose packed records may have a mark
--@include lib/marks.lua
--@include lib/answered.lua
local digests, names = unpack(cjson.decode(ARGV[1]))
local seen, found = find_marks(digests, names), {}
for i = 2, #ARGV do
  local packed = find_packed(ARGV[i])
  if packed then seen[packed[3]] = true end
end
for i, digest in ipairs(digests) do found[i] = seen[digest] or 0 end
return found
