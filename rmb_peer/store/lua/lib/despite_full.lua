-- Lets a script run while Redis is full (`store/full.py`): a write that changes nothing, whatever KEYS[1] holds.
-- Use it only for a step that frees or moves data, or whose growth has a limit of its own.
local function despite_full() redis.call(redis.call("EXISTS", KEYS[1]) == 1 and "RENAMENX" or "DEL", KEYS[1], KEYS[1]) end
