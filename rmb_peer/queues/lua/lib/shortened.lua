-- Replaces an entry that is too large to be read by its size and its two ends; see `codec/oversized.py`.
local function shortened(entry, bytes_max)
  if #entry <= (tonumber(bytes_max) or keys.ENTRY_BYTES_MAX) then return entry end
  local ends = entry:sub(1, keys.SHORTENED_END_BYTES) .. entry:sub(-keys.SHORTENED_END_BYTES)
  return string.format("%s%d bytes\n", keys.SHORTENED, #entry) .. ends
end
