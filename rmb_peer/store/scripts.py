"""The Lua scripts that gateways and relays share."""

from rmb_peer.store.lua_folder import LuaFolder

lua = LuaFolder("rmb_peer/store")
