-- Finds the newest dead letter whose content begins with a prefix.
-- KEYS: the stream of dead letters
-- ARGV: the prefix, the id from which to search backwards, the maximum number of letters to examine
-- Returns: the letter's id, or an empty string
local prefix, last = ARGV[1], ARGV[2]
for _ = 1, tonumber(ARGV[3]) do
  local letter = redis.pcall("XREVRANGE", KEYS[1], last, "-", "COUNT", 1)[1]
  if not letter then break end
  local id, fields = letter[1], letter[2]
  for at = 1, #fields, 2 do
    if fields[at] == "raw" and string.sub(fields[at + 1], 1, #prefix) == prefix then return id end
  end
  last = "(" .. id
end
return ""
