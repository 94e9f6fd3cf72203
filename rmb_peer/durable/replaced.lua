-- Removes one waiting message whose replacement is on its way; it follows `replacing.lua`.
-- Returns: 1 if it was removed, else 0; then `refunds`
local twin, uid, list, now_s = unpack(ARGV)
local original = { uid = uid, list = list }
locate(twin, { original }, tonumber(now_s))
if not original.entry then return { 0, refunds } end
remove_original(twin, original)
return { 1, refunds }
