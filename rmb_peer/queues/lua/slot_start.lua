-- `park_listed` for a slot of the SDK.
--@include lib/park_listed.lua
pcall(park_listed, ARGV[1])
return 1
