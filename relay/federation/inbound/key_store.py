"""A one-day cache of other relays' public keys in Redis, so that they survive a restart."""

from typing import Any

from relay.federation.peers import STALE_S
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import peer_key

_KEY_BYTES = 32


class StoredKeys:
    """The Redis implementation of `peers.RelayKeyStore`. Redis errors count as cache misses."""

    def __init__(self, store: Store) -> None:
        """Cache other relays' public keys in Redis through the client `store`. The caller closes that client."""
        self._store: Any = store  # the standalone and cluster clients have incompatible type hints

    async def read(self, name: str) -> bytes | None:
        """Return the public key cached for relay `name` within the last day, or `None`."""
        try:
            key: bytes | None = await self._store.get(peer_key(name))
        except STORE_ERRORS:
            return None
        return key if key is not None and len(key) == _KEY_BYTES else None

    async def keep(self, name: str, key: bytes) -> None:
        """Cache the public key of relay `name` for a day. Redis errors are ignored."""
        try:
            await self._store.set(peer_key(name), key, ex=int(STALE_S))
        except STORE_ERRORS:
            return
