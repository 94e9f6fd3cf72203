"""Limits what waits for partners, so that one that is down leaves room for the network's own relays. No I/O."""

from collections import Counter
from typing import TYPE_CHECKING

from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.outbox_records import OutboxFull
from relay.federation.settings import FederationSettings
from rmb_peer.protocol.envelope import is_fail_fast
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

if TYPE_CHECKING:
    from relay.directory.border import Border

ALL_PERCENT = 40
"""The part of all outboxes that all partners together may fill. It is less than that of unproven relays."""

RESERVED_PERCENT = 25
"""The part of that room which is divided equally among the partners, so that those that are down cannot take it."""

CROWDED_FRACTION = 0.9
"""The part of a working partner's room that floods may fill. The rest is for flows of which little waits."""

_ALL = ""


def flow_counter(source: int, destination: int, is_frame: bool = False) -> str:
    """Return the name under which an outbox counts two twins' frames of connections, or their other envelopes."""
    return f">{is_frame:d}{source:010}{destination:010}"


def flow_counter_of(envelope: Envelope) -> str:
    """Return the name under which an outbox counts an envelope; see `shares.lua`."""
    return flow_counter(envelope.source.twin, envelope.destination.twin, envelope.unordered and is_fail_fast(envelope))


class PartnerShares:
    """Gives all relays of one partner together the room of one outbox."""

    def __init__(self, relays: KnownRelays, settings: FederationSettings) -> None:
        self._relays = relays
        self._settings = settings
        self._counted: object = None
        self._counts: Counter[str] = Counter()
        self._bytes: Counter[str] = Counter()
        self._partners = 1

    def take(self, border: "Border", outbox: str, guest: int, size_bytes: int) -> bool:
        """Count an envelope for a guest until the next poll of the outboxes.

        Return false if only a light flow may add it. It is then not counted, so that a rejected flood takes no room.

        Raises:
            OutboxFull: its partner, or all partners, have used up their room.
        """
        settings = self._settings
        if self._counted is not self._relays.views:
            self._counted = self._relays.views
            self._partners = max(1, sum(one.is_active for one in border.partners.known.values()))
            self._counts.clear()
            self._bytes.clear()
            for name, view in self._relays.views.items():
                if border.is_outbox(name):
                    self._add(name, view.count, view.size_bytes)
        partner = _partner_of(outbox)
        for used, more, own_max, all_max in (
            (self._counts, 1, settings.entries_max, settings.all_entries_max),
            (self._bytes, size_bytes, settings.bytes_max, settings.all_bytes_max),
        ):
            room = all_max * ALL_PERCENT // 100
            reserved = room * RESERVED_PERCENT // 100
            if used[partner] >= reserved // self._partners:
                room -= reserved
            if (is_own := used[partner] + more > own_max) or used[_ALL] + more > room:
                border.count(guest, "outbox_full")
                whom = f"the network of {border.partners.label(guest)}" if is_own else "partner networks"
                raise OutboxFull(f"too much waits for {whom}")
        filled = max(self._counts[partner] / settings.entries_max, self._bytes[partner] / settings.bytes_max)
        if filled >= CROWDED_FRACTION and self._relays.takes(outbox):
            return False
        self._add(outbox, 1, size_bytes)
        return True

    def used(self, outbox: str) -> tuple[int, int]:
        """Return the envelopes and bytes that `take` holds against an outbox's partner, though some may have left."""
        if self._counted is not self._relays.views:
            return 0, 0
        return self._counts[_partner_of(outbox)], self._bytes[_partner_of(outbox)]

    def _add(self, outbox: str, count: int, size_bytes: int) -> None:
        for share in (_partner_of(outbox), _ALL):
            self._counts[share] += count
            self._bytes[share] += size_bytes


def _partner_of(outbox: str) -> str:
    return outbox.partition(".")[2]
