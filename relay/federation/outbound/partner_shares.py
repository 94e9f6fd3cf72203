"""Limits what waits for partners, so that one that is down leaves room for the network's own relays. No I/O."""

from collections import Counter
from typing import TYPE_CHECKING

from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.outbox import OutboxFull
from relay.federation.settings import FederationSettings

if TYPE_CHECKING:
    from relay.partners.border import Border

ALL_PERCENT = 40
"""The part of all outboxes that all partners together may fill. It is less than that of unproven relays."""

_ALL = ""


class PartnerShares:
    """Gives all relays of one partner together the room of one outbox."""

    def __init__(self, relays: KnownRelays, settings: FederationSettings) -> None:
        self._relays = relays
        self._settings = settings
        self._counted: object = None
        self._counts: Counter[str] = Counter()
        self._bytes: Counter[str] = Counter()

    def take(self, border: "Border", outbox: str, guest: int, size_bytes: int) -> None:
        """Count an envelope for a guest until the next poll of the outboxes.

        Raises:
            OutboxFull: its partner, or all partners, have used up their room.
        """
        settings = self._settings
        if self._counted is not self._relays.views:
            self._counted = self._relays.views
            self._counts.clear()
            self._bytes.clear()
            for name, view in self._relays.views.items():
                if border.is_outbox(name):
                    self._add(name, view.count, view.size_bytes)
        for share, count_max, bytes_max in (
            (_partner_of(outbox), settings.entries_max, settings.bytes_max),
            (_ALL, settings.all_entries_max * ALL_PERCENT // 100, settings.all_bytes_max * ALL_PERCENT // 100),
        ):
            if self._counts[share] >= count_max or self._bytes[share] + size_bytes > bytes_max:
                border.count(guest, "outbox_full")
                whom = f"the network of {border.partners.label(guest)}" if share else "partner networks"
                raise OutboxFull(f"too much waits for {whom}")
        self._add(outbox, 1, size_bytes)

    def _add(self, outbox: str, count: int, size_bytes: int) -> None:
        for share in (_partner_of(outbox), _ALL):
            self._counts[share] += count
            self._bytes[share] += size_bytes


def _partner_of(outbox: str) -> str:
    return outbox.partition(".")[2]
