"""Single-use invitations for partners. Like those for relays, they are listed with those for sites but hashed apart."""

import hashlib
import secrets
from typing import Any, NamedTuple

import orjson

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.delimited import delimited
from rmb_peer.registry.errors import RegistryRefused

ASK_AGAIN = "ask for another from `rmb-relay partner invite`"
_UNUSABLE = f"this invitation is used, revoked or not for a partner: {ASK_AGAIN}"


class Terms(NamedTuple):
    """The `name` and `is_private` that the invited network gets as a `Partner`."""

    name: str
    is_private: bool


def partnership_of(ticket: str) -> str:
    """Return the `Partner.invitation` that a ticket begins."""
    return hashlib.blake2s(ticket.encode(), person=b"partners").hexdigest()


class PartnerInvitations:
    """The invitations for partners in a primary's Redis. Any method may raise `RegistryUnavailable`."""

    def __init__(self, redis: Store) -> None:
        self._redis: Any = redis

    async def add(self, ticket: str, terms: Terms, now_s: int, until_s: int | None) -> None:
        """Store an invitation."""
        await answer_of(self._redis.set(keys.REGISTRY_FEED, secrets.token_hex(8), nx=True))
        fields = {"for": terms.name, "made": now_s, "until": until_s, "once": True}
        value = orjson.dumps(fields | {"partner": True, "private": terms.is_private})
        await answer_of(self._redis.hset(keys.INVITATIONS, await self._field(ticket), value))

    async def terms(self, ticket: str, now_s: float) -> Terms:
        """Return the terms of a valid invitation, or raise `RegistryRefused`."""
        if (stored := await answer_of(self._redis.hget(keys.INVITATIONS, await self._field(ticket)))) is None:
            raise RegistryRefused(_UNUSABLE)
        fields = orjson.loads(stored)
        if fields["until"] is not None and fields["until"] <= now_s:
            raise RegistryRefused(f"this invitation has expired: {ASK_AGAIN}")
        return Terms(fields["for"], fields["private"])

    async def reserve(self, ticket: str, partner: bytes) -> None:
        """Give an invitation to one network, atomically, or raise `RegistryRefused`."""
        await answer_of(self._redis.hsetnx(keys.INVITED_ONCE, field := await self._field(ticket), partner.hex()))
        if await answer_of(self._redis.hget(keys.INVITED_ONCE, field)) != partner.hex().encode():
            raise RegistryRefused(_UNUSABLE)

    async def finish(self, ticket: str) -> None:
        """Remove an invitation that has been used."""
        await answer_of(self._redis.hdel(keys.INVITATIONS, await self._field(ticket)))

    async def revoke(self, name: str) -> int:
        """Revoke the invitations for a partner of this name, and return their number."""
        stored = {
            one: orjson.loads(value) for one, value in (await answer_of(self._redis.hgetall(keys.INVITATIONS))).items()
        }
        if gone := [one for one, fields in stored.items() if fields.get("partner") and fields["for"] == name]:
            await answer_of(self._redis.hdel(keys.INVITATIONS, *gone))
        return len(gone)

    async def _field(self, ticket: str) -> str:
        """Return the hash of a ticket. A restore changes the feed's name, so it cannot make a used one valid again."""
        feed = await answer_of(self._redis.get(keys.REGISTRY_FEED)) or b""
        return hashlib.blake2s(delimited(feed, ticket), person=b"partner").hexdigest()
