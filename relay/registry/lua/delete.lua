-- Deletes a twin's record and its index entries, and keeps its id and keys from registering again.
-- KEYS: as in deletion.lua
-- ARGV: id; `forget` if the twin only leaves a copy, and is not excluded
-- Returns: 1 if the record existed, else 0
--@include lib/deletion.lua
local account, others = drop_record(ARGV[1])
if not account then return 0 end
if ARGV[2] ~= 'forget' then bar(ARGV[1], account, others) end
return 1
