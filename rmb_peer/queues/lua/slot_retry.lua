-- `retry` for a slot of the SDK.
-- KEYS: lease list
--@include lib/retry.lua
return retry(KEYS[1], ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]))
