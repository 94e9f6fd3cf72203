-- Returns the size of the copies of all delivered one-way messages.
--@include rmb_peer/queues/lua/lib/copy_bytes.lua
return copy_bytes(durable.TOTALS)
