"""Access to the Lua scripts of this package."""

from importlib.resources import files


def script_source(name: str) -> str:
    """Return the source of the Lua script with this file name."""
    return files("rmb_peer.queues").joinpath(name).read_text("utf-8")
