"""The Lua scripts of durable messages."""

from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from rmb_peer.store.lua_folder import LuaFolder

lua = LuaFolder("rmb_peer/durable", keys=keys, durable=durable_keys)
