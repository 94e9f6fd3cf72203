-- Removes the waiting messages whose replacements are on their way.
-- ARGV: the sender's twin, the time, then the uid and list of each message
-- Returns: the uids of those that were removed, and `refunds`
--@include lib/replacing.lua
local twin, now_s = ARGV[1], tonumber(ARGV[2])
local originals, removed = {}, {}
for i = 3, #ARGV, 2 do originals[#originals + 1] = { uid = ARGV[i], list = ARGV[i + 1] } end
locate(twin, originals, now_s)
for _, original in ipairs(originals) do
  if original.entry then
    remove_original(original)
    removed[#removed + 1] = original.uid
  end
end
return { removed, refunds }
