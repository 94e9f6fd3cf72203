-- Adds verified entries to the directory.
--@include lib/merging.lua
return merge()
