"""Single-use invitations for relays. They are listed and revoked with those for sites, but have other hashes.

The hash includes the name of the registry's change feed, which a backup lacks. So a restore cannot make a used
invitation valid again.
"""

import hashlib
import secrets
from typing import Any

import orjson

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.delimited import delimited
from rmb_peer.registry.errors import RegistryRefused

_ADVICE = "create another at the primary with `rmb-relay invite --relay`"


class RelayInvitations:
    """The invitations for relays in a primary's Redis. Any method may raise `RegistryUnavailable`."""

    def __init__(self, redis: Store) -> None:
        self._redis: Any = redis

    async def add(self, ticket: str, name: str, now_s: int, until_s: int | None, *, with_key: bool) -> None:
        """Store an invitation; `with_key` gives the relay the network's secret key."""
        await answer_of(self._redis.set(keys.REGISTRY_FEED, secrets.token_hex(8), nx=True))
        value = orjson.dumps({"for": name, "made": now_s, "until": until_s, "once": True, "relay": True})
        await answer_of(self._redis.hset(keys.INVITATIONS, await self._field(ticket, with_key), value))

    async def reserve(self, ticket: str, relay_key: bytes, now_s: float) -> bool:
        """Give an invitation to one relay, atomically, and return whether it includes the network's key.

        Raises:
            RegistryRefused: the invitation does not admit this relay.
        """
        for with_key in (True, False):
            field = await self._field(ticket, with_key)
            if (stored := await answer_of(self._redis.hget(keys.INVITATIONS, field))) is None:
                continue
            if (until_s := orjson.loads(stored)["until"]) is not None and until_s <= now_s:
                raise RegistryRefused(f"this invitation has expired: {_ADVICE}")
            await answer_of(self._redis.hsetnx(keys.INVITED_ONCE, field, relay_key.hex()))
            if await answer_of(self._redis.hget(keys.INVITED_ONCE, field)) == relay_key.hex().encode():
                return with_key
        raise RegistryRefused(f"this invitation is used, revoked or not for a relay: {_ADVICE}")

    async def finish(self, ticket: str, *, with_key: bool) -> None:
        """Remove an invitation whose relay has joined."""
        await answer_of(self._redis.hdel(keys.INVITATIONS, await self._field(ticket, with_key)))

    async def _field(self, ticket: str, with_key: bool) -> str:
        feed = await answer_of(self._redis.get(keys.REGISTRY_FEED)) or b""
        return hashlib.blake2s(delimited(feed, int(with_key), ticket), person=b"relay").hexdigest()
