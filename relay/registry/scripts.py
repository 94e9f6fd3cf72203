"""The Lua scripts of the hosted registry."""

from rmb_peer.store.lua_folder import LuaFolder

lua = LuaFolder("relay/registry")
