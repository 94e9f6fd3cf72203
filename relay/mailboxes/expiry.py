"""Drops expired envelopes when a mailbox is read, so that they are not delivered.

An envelope expires at the end of its lifetime (spec rmb 2.4), or at the operator's maximum retention age. Only the
reader that actually deleted it notifies its sender, so the sender is notified once. Envelopes delivered directly from
memory are not checked again: they were valid a moment before, and receivers check expiry themselves.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Sequence

from relay.mailboxes.base import EntryId, Mailboxes, Page, Receipt, StoredEnvelope, Then, Why
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import SIGNATURE_BYTES

OnGone = Callable[[Envelope, Why], None]
"""Callback that receives a dropped envelope and the reason."""

UNSIGNED_S_MAX = 3600
"""Maximum seconds that a mailbox keeps an envelope without a valid signature, such as an error sent by a relay.

This is long enough for the envelope to outlast an outage.
"""

_NEVER_S = 2**63


class Expiry:
    """Rule that computes when a mailbox entry expires. Performs no I/O."""

    def __init__(
        self,
        retain_age_s: int,
        earlier_ms: int = 0,
        *,
        excluded: Container[int | None] = (),
        removed: Container[int] = (),
    ) -> None:
        """Create the rule for when mailbox entries expire. No entry stays longer than `retain_age_s` seconds.

        Envelopes without a valid signature stay for at most `UNSIGNED_S_MAX` seconds, unless they were stored before
        `earlier_ms` (Unix time in milliseconds). Those from an `excluded` twin, or for a `removed` one, expire at once.
        """
        self.removed = removed
        self._excluded = excluded
        self._retain_age_s = retain_age_s
        self._earlier_ms = earlier_ms

    def unsigned_until_s(self, entry: StoredEnvelope) -> int:
        """Return the Unix second at which an entry expires if it has no valid signature."""
        return _NEVER_S if entry.id[0] < self._earlier_ms else entry.id[0] // 1000 + UNSIGNED_S_MAX

    def look_at(self, entry: StoredEnvelope, now_s: int) -> tuple[int, Envelope | None, Why]:
        """Compute when a mailbox entry expires, and whether that has happened by `now_s`.

        Returns:
            the expiry in Unix seconds; the envelope if it has expired, otherwise `None`; and which limit ends it:
            "expired" for its own lifetime, "age" for the relay's retention time, "excluded" or "removed". A malformed
            entry expires by age only, and has no envelope.
        """
        ends_at_s = entry.id[0] // 1000 + self._retain_age_s
        why: Why = "age"
        try:
            envelope = parse_envelope(entry.data)
        except InvalidPayloadData:
            return ends_at_s, None, why
        if envelope.source.twin in self._excluded:
            return now_s, envelope, "excluded"
        if envelope.destination.twin in self.removed:
            return now_s, envelope, "removed"
        if len(envelope.signature) != SIGNATURE_BYTES:
            ends_at_s = min(ends_at_s, self.unsigned_until_s(entry))
        own_end_s = envelope.timestamp + envelope.expiration
        if own_end_s < ends_at_s:
            ends_at_s = own_end_s
            why = "expired"
        return ends_at_s, envelope if ends_at_s <= now_s else None, why


class ExpiryFilter:
    """Deletes the expired envelopes among the entries read from a mailbox, and reports each to a callback."""

    def __init__(
        self,
        mailboxes: Mailboxes,
        expiry: Expiry,
        on_gone: OnGone,
        now_s: Callable[[], float],
        is_forged: Callable[[Envelope], Awaitable[bool]] | None = None,
    ) -> None:
        """Create the filter that deletes expired envelopes from a mailbox as it is read.

        Args:
            mailboxes: the mailboxes from which to delete expired entries.
            expiry: computes when an entry expires.
            on_gone: called once for each dropped envelope.
            now_s: returns the Unix time in seconds.
            is_forged: returns whether an envelope's signature is invalid. It is applied to envelopes older than an
                hour, and is too slow to use while delivering.
        """
        self._is_forged = is_forged
        self._mailboxes = mailboxes
        self._expiry = expiry
        self._on_gone = on_gone
        self._now_s = now_s

    def drops_all_for(self, twin: int) -> bool:
        """Return whether a twin was removed, so that its mailboxes are due whatever their counters say."""
        return twin in self._expiry.removed

    async def sift(self, owner: Address, entries: Sequence[StoredEnvelope]) -> tuple[list[StoredEnvelope], int]:
        """Delete the expired ones among the given entries from the owner's mailbox.

        Returns:
            the remaining entries, and the earliest of their expiry times in Unix seconds.

        Raises:
            MailboxFailed: Redis is unavailable; expired entries may remain.
        """
        now_s = int(self._now_s())
        kept: list[StoredEnvelope] = []
        earliest_s = _NEVER_S
        gone: dict[EntryId, tuple[Envelope | None, Why]] = {}
        for entry in entries:
            ends_at_s, envelope, why = self._expiry.look_at(entry, now_s)
            if ends_at_s <= now_s:
                gone[entry.id] = (envelope, why)
            elif self._is_forged is not None and (forged := await self._forged(entry, now_s)) is not None:
                gone[entry.id] = (forged, "age")
            else:
                kept.append(entry)
                earliest_s = min(earliest_s, ends_at_s)
        if gone:
            for entry_id in await self._mailboxes.remove(owner, list(gone)):
                envelope, why = gone[entry_id]
                self._on_gone(envelope or Envelope(), why)
        return kept, earliest_s

    async def _forged(self, entry: StoredEnvelope, now_s: int) -> Envelope | None:
        if self._is_forged is None or now_s < self._expiry.unsigned_until_s(entry):
            return None
        try:
            envelope = parse_envelope(entry.data)
        except InvalidPayloadData:
            return None
        return envelope if await self._is_forged(envelope) else None


class ExpiringMailboxes(Mailboxes):
    """`Mailboxes` wrapper that deletes and omits expired entries on read. A read fails if the deletion fails."""

    def __init__(self, mailboxes: Mailboxes, sieve: ExpiryFilter) -> None:
        """Wrap `mailboxes`, so that `sieve` deletes and omits the expired entries in every batch that is read."""
        self._mailboxes = mailboxes
        self._expiry_filter = sieve

    def append(
        self, owner: Address, data: bytes, lifetime_s: int, *, connected: bool = False, payers: str = ""
    ) -> "asyncio.Future[Receipt]":
        return self._mailboxes.append(owner, data, lifetime_s, connected=connected, payers=payers)

    def put(
        self, owner: Address, data: bytes, lifetime_s: int, then: Then, *, connected: bool = False, payers: str = ""
    ) -> None:
        self._mailboxes.put(owner, data, lifetime_s, then, connected=connected, payers=payers)

    def has_room(self) -> bool:
        return self._mailboxes.has_room()

    async def room(self) -> None:
        await self._mailboxes.room()

    async def read(self, owner: Address, after: EntryId) -> Page:
        page = await self._mailboxes.read(owner, after)
        entries, _ = await self._expiry_filter.sift(owner, page.entries)
        return Page(entries, page.last, page.complete)

    def delete(self, owner: Address, ids: Sequence[EntryId]) -> "asyncio.Future[None]":
        return self._mailboxes.delete(owner, ids)

    async def remove(self, owner: Address, ids: Sequence[EntryId]) -> list[EntryId]:
        return await self._mailboxes.remove(owner, ids)

    async def ping(self) -> None:
        await self._mailboxes.ping()

    async def close(self) -> None:
        await self._mailboxes.close()
