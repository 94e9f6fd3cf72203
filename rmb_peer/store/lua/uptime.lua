-- Returns the server's uptime in seconds, if it may have lost unsaved writes at its start.
--@include lib/file_state.lua
return file_state() and redis.call('INFO', 'server'):match('uptime_in_seconds:(%d+)')
