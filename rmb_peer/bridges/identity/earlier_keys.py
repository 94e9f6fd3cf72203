"""The saved author keys that a publisher has had before. The current key can be among them.

They identify what this bridge has already stored from that publisher. Being listed here does not make a key valid.
"""

from rmb_peer.bridges.state.positions import Positions

KEYS_MAX = 32
"""The number of earlier keys that are kept for each twin."""


async def earlier_keys(positions: Positions, twin: int) -> tuple[bytes, ...]:
    """Return the earlier author keys of `twin`, the latest first."""
    return tuple(map(bytes.fromhex, (await positions.load(_name(twin)) or "").split()))


async def add_earlier_key(positions: Positions, twin: int, key: bytes) -> None:
    """Save `key` as the latest of the earlier author keys of `twin`."""
    keys = list(dict.fromkeys((key, *await earlier_keys(positions, twin))))
    await positions.save(_name(twin), " ".join(one.hex() for one in keys[:KEYS_MAX]))


def _name(twin: int) -> str:
    return f"earlier authors {twin}"
