-- Returns where the append-only file ends, or "".
--@include lib/file_state.lua
return file_end() or ''
