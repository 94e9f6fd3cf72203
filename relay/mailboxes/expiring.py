"""Drops expired envelopes when a mailbox is read, so that they are not delivered.

An envelope expires at the end of its lifetime (spec rmb 2.4), or when it has waited for as long as the operator keeps
anything. The reader that really removed it tells its sender, so the sender is told once. Envelopes that are handed over
from memory are not checked again: they were alive a moment before, and receivers check for themselves.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from relay.mailboxes.base import EntryId, Mailboxes, Page, Receipt, StoredEnvelope, Then, Why
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import Envelope, parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.signatures import SIGNATURE_BYTES
from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

OnGone = Callable[[Envelope, Why], None]
"""Told of an envelope that was dropped."""

UNSIGNED_S_MAX = 3600
"""How long an envelope waits that no receiver can verify, such as the errors of relays: long enough for an outage."""

_NEVER_S = 2**63


class Expiry:
    """When an entry expires. Pure."""

    def __init__(self, retain_age_s: int, earlier_ms: int = 0) -> None:
        """Set the longest time that anything waits. Entries stored before `earlier_ms` need no signature."""
        self._retain_age_s = retain_age_s
        self._earlier_ms = earlier_ms

    def unsigned_until_s(self, entry: StoredEnvelope) -> int:
        """The Unix second at which an entry expires if it has no valid signature."""
        return _NEVER_S if entry.id[0] < self._earlier_ms else entry.id[0] // 1000 + UNSIGNED_S_MAX

    def look_at(self, entry: StoredEnvelope, now_s: int) -> tuple[int, Envelope | None, Why]:
        """Examine one entry.

        Returns:
            the Unix second at which it expires; the envelope, if it has expired; the reason. An entry that is no
            envelope expires by its age alone, and has no sender to tell.
        """
        ends_at_s = entry.id[0] // 1000 + self._retain_age_s
        why: Why = "age"
        try:
            envelope = parse_envelope(entry.data)
        except InvalidPayloadData:
            return ends_at_s, None, why
        if len(envelope.signature) != SIGNATURE_BYTES:
            ends_at_s = min(ends_at_s, self.unsigned_until_s(entry))
        own_end_s = envelope.timestamp + envelope.expiration
        if own_end_s < ends_at_s:
            ends_at_s, why = own_end_s, "expired"
        return ends_at_s, envelope if ends_at_s <= now_s else None, why


class ExpiryFilter:
    """Drops expired entries from pages of mailboxes."""

    def __init__(
        self,
        mailboxes: Mailboxes,
        expiry: Expiry,
        on_gone: OnGone,
        now_s: Callable[[], float],
        is_forged: Callable[[Envelope], Awaitable[bool]] | None = None,
    ) -> None:
        """Set up.

        Args:
            mailboxes: where to remove entries.
            expiry: the rule.
            on_gone: told once of each envelope that was dropped.
            now_s: Unix seconds.
            is_forged: checks the signature of what has waited for an hour; too slow for a session that reads.
        """
        self._is_forged = is_forged
        self._mailboxes = mailboxes
        self._expiry = expiry
        self._on_gone = on_gone
        self._now_s = now_s

    async def sift(self, owner: Address, entries: Sequence[StoredEnvelope]) -> tuple[list[StoredEnvelope], int]:
        """Drop the entries of a mailbox that have expired.

        Returns:
            the others, and the Unix second at which the first of them will expire.

        Raises:
            MailboxFailed: the store does not answer; expired entries may still be there.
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
    """Mailboxes whose pages leave out what has expired. Reading fails when that cannot be removed."""

    def __init__(self, mailboxes: Mailboxes, sieve: ExpiryFilter) -> None:
        """Wrap mailboxes, which are not owned."""
        self._mailboxes = mailboxes
        self._sieve = sieve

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
        entries, _ = await self._sieve.sift(owner, page.entries)
        return Page(entries, page.last, page.complete)

    def delete(self, owner: Address, ids: Sequence[EntryId]) -> "asyncio.Future[None]":
        return self._mailboxes.delete(owner, ids)

    async def remove(self, owner: Address, ids: Sequence[EntryId]) -> list[EntryId]:
        return await self._mailboxes.remove(owner, ids)

    async def ping(self) -> None:
        await self._mailboxes.ping()

    async def close(self) -> None:
        await self._mailboxes.close()
