"""Single-use invitations for partners. Like those for relays, they are listed with those for sites but hashed apart."""

import hashlib

from relay.directory.invitation_terms import PARTNER, Terms
from relay.directory.writer import DirectoryWriter
from relay.network.invitations import Held, NetworkInvitations
from relay.store.client import Store
from rmb_peer.protocol.delimited import delimited
from rmb_peer.registry.errors import RegistryRefused

ASK_AGAIN = "ask for another from `rmb-relay partner invite`"
_UNUSABLE = f"this invitation is used, revoked or not for a partner: {ASK_AGAIN}"


def partnership_of(ticket: str) -> str:
    """Return the `Partner.invitation` that a ticket begins."""
    return hashlib.blake2s(ticket.encode(), person=b"partners").hexdigest()


class PartnerInvitations:
    """The invitations for partners. Any method may raise `RegistryUnavailable` or `RegistryRefused`."""

    def __init__(self, redis: Store, writer: DirectoryWriter) -> None:
        self._all = NetworkInvitations(redis, writer)

    async def add(self, ticket: str, name: str, now_s: int, until_s: int | None, *, is_private: bool) -> None:
        """Store an invitation. The invited network gets `name` and `is_private` as a `Partner`."""
        await self._all.put(Terms(_digest("", ticket), PARTNER, name, now_s, until_s, is_private=is_private))

    async def check(self, ticket: str, now_s: float) -> Held:
        """Return a valid invitation."""
        if (found := await self._all.find(lambda salt: [_digest(salt, ticket)])) is None or found.terms.was_used:
            raise RegistryRefused(_UNUSABLE)
        if found.terms.is_over(now_s):
            raise RegistryRefused(f"this invitation has expired: {ASK_AGAIN}")
        return found

    async def revoke(self, name: str) -> int:
        """Revoke the invitations for a partner of this name, and return their number."""
        return await self._all.revoke(name, PARTNER)


def _digest(salt: str, ticket: str) -> str:
    return hashlib.blake2s(delimited(salt, ticket), person=b"partner").hexdigest()
