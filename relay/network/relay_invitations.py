"""Single-use invitations for relays. They are listed and revoked with those for sites, but have other hashes."""

import hashlib

from relay.directory.invitation_terms import RELAY, Terms
from relay.directory.writer import DirectoryWriter
from relay.network.invitations import NetworkInvitations
from relay.store.client import Store
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.directory.facts import Slot
from rmb_peer.registry.errors import RegistryRefused

_ADVICE = "create another at the primary with `rmb-relay invite --relay`"


class RelayInvitations:
    """The invitations for relays. Any method may raise `RegistryUnavailable` or `RegistryRefused`."""

    def __init__(self, redis: Store, writer: DirectoryWriter) -> None:
        self._all = NetworkInvitations(redis, writer)

    async def add(self, ticket: str, name: str, now_s: int, until_s: int | None, *, with_key: bool) -> None:
        """Store an invitation; `with_key` gives the relay the network's secret key."""
        await self._all.put(Terms(_digest("", ticket, with_key), RELAY, name, now_s, until_s))

    async def check(self, ticket: str, now_s: float) -> tuple[bool, Slot]:
        """Return whether a valid invitation includes the network's key, and the fact that uses it up."""
        found = await self._all.find(lambda salt: (_digest(salt, ticket, with_key) for with_key in (True, False)))
        if found is None or found.terms.was_used:
            raise RegistryRefused(f"this invitation is used, revoked or not for a relay: {_ADVICE}")
        if found.terms.is_over(now_s):
            raise RegistryRefused(f"this invitation has expired: {_ADVICE}")
        return found.terms.digest == _digest(found.terms.salt, ticket, True), found.ending


def _digest(salt: str, ticket: str, with_key: bool) -> str:
    return hashlib.blake2s(delimited(salt, int(with_key), ticket), person=b"relay").hexdigest()
