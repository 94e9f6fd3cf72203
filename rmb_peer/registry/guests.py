"""The sites that partner networks share, as one site sees them: who has a full name, and who may be reached."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

from rmb_peer.protocol.directory.facts import Fact, Removal, Suspension
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import NotShared
from rmb_peer.registry.errors import FormerPartner, RegistryUnavailable, UnknownGuest

CONFIRMED_S = 1.0
"""Seconds for which the outcome of `KnownGuests.confirm` is reused, so that failing requests cannot flood a relay."""

CONFIRM_S_MAX = 3.0
"""Timeout in seconds of `KnownGuests.confirm`."""


class KnownGuests:
    """The partners' sites in a site's copy of the directory.

    Attributes:
        known: a live view of every site that a partner has ever shared, by twin id.
        listeners: called with each guest whose name, record or reachability may have changed.
    """

    def __init__(
        self, directory: Directory, own_id: Callable[[], int | None], catch_up: Callable[[], Awaitable[None]]
    ) -> None:
        """`own_id` returns this site's id if it is known. `catch_up` updates `directory`, or raises."""
        self._directory = directory
        self._partners = directory.partners
        self._own_id = own_id
        self._catch_up = catch_up
        self.known = directory.partners.guests
        self.listeners: list[Callable[[int], None]] = []
        self._confirming = asyncio.Lock()
        self._confirmed_s = -math.inf
        self._failure: str | None = None

    @property
    def has_partners(self) -> bool:
        """Whether the network has, or has had, a partner."""
        return bool(self._partners.known)

    def summary(self) -> list[dict[str, Any]]:
        """Return each present partner's name, the number of sites that it shares, and whether it gets this site."""
        partners = self._partners
        own = self._own_id() or 0
        return [
            {"name": one.name, "sites": len(partners.shared_by(one.key)), "shared": partners.is_exported(own, one.key)}
            for one in sorted(partners.known.values(), key=lambda one: one.name)
            if one.is_active
        ]

    def refusal(self, twin_id: int) -> NotShared | None:
        """Return the error for a message to a guest that this site may not reach; `None` for any other twin."""
        if (guest := self.known.get(twin_id)) is None:
            return None
        own = self._own_id()
        if own is None and twin_id in self._partners.shared_by(guest.partner):
            return None
        is_active = self._partners.is_active(guest.partner)
        if is_active and own in self._directory.suspended:
            return NotShared("this site is suspended: ask the network's operator", is_suspended=True)
        if is_active and guest.is_suspended and not guest.is_shared and self._is_exported(guest):
            return NotShared(f"{self._partners.label(twin_id)} is suspended by its network", is_suspended=True)
        reason = self._partners.why_not(own or 0, twin_id)
        return None if reason is None else NotShared(reason, has_ended=not is_active)

    def reachable(self) -> list[int]:
        """Return the ids of the guests that this site may reach."""
        partners = self._partners
        own = self._own_id() or 0
        return [one for key in partners.known if partners.is_exported(own, key) for one in partners.shared_by(key)]

    def is_outdated(self, twin_id: int, version: int) -> bool:
        """Return whether a twin is a guest that has a later record than this version."""
        return (guest := self.known.get(twin_id)) is not None and version < guest.record

    def unknown(self, full_name: str) -> UnknownGuest:
        """Return the error for a full name that no guest has."""
        name, _, network = full_name.partition("@")
        if (partner := self._partners.named(network)) is None:
            present = sorted(one.name for one in self._partners.known.values() if one.is_active)
            others = f"its partners are {', '.join(present[:10])}" if present else "it has no partners"
            return UnknownGuest(f"this network has no partner named {network}: {others}")
        if not partner.is_active:
            return FormerPartner(f"the partnership with {network} has ended")
        return UnknownGuest(f"{network} shares no site named {name}: see `rmb-peer peers`, or ask its operator")

    async def confirm(self) -> str | None:
        """Update the copy before a refusal, which a recent change may have ended; return why that failed, if it did."""
        async with self._confirming:
            if time.monotonic() - self._confirmed_s >= CONFIRMED_S:
                try:
                    async with asyncio.timeout(CONFIRM_S_MAX):
                        await self._catch_up()
                    self._failure = None
                except (RegistryUnavailable, TimeoutError) as error:
                    self._failure = str(error) or f"no relay sent the directory within {CONFIRM_S_MAX:g} s"
                self._confirmed_s = time.monotonic()
            return self._failure

    def note(self, facts: Sequence[Fact]) -> None:
        """Tell the listeners about the guests that new facts affect."""
        if self.listeners and self.known:
            for twin_id in set(self._affected(facts)):
                for tell in self.listeners:
                    tell(twin_id)

    def _is_exported(self, guest: Guest) -> bool:
        return (own := self._own_id()) is None or self._partners.is_exported(own, guest.partner)

    def _affected(self, facts: Sequence[Fact]) -> Iterable[int]:
        own = self._own_id()
        partners = set[bytes]()
        for fact in facts:
            match fact:
                case Guest():
                    yield fact.twin_id
                case Partner():
                    partners.add(fact.key)
                case Export() if fact.twin_id == own:
                    partners.add(fact.partner)
                case Suspension() | Removal() if fact.twin_id == own:
                    partners.update(self._partners.known)
        if partners:
            yield from (guest.twin_id for guest in self.known.values() if guest.partner in partners)


def no_response(refusal: NotShared | str) -> NotShared:
    """Return the error for a request that was pending when its destination became unreachable."""
    return NotShared(f"no response will come, and the request may have run: {refusal}")
