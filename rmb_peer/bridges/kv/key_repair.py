"""One comparison of a KV bucket's copy with its source, and the repair of what the bridge wrote (spec bridge 5.4)."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.headers import value_of
from rmb_peer.bridges.core.key_lists import Held, KeyPage, Revision, differences, is_marker, was_deleted
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.records import PUBLIC_KEY, Record, from_stored, why_unstorable
from rmb_peer.bridges.core.stores import TTL, is_object_stream
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.keys import delete_key, is_intact, latest_in
from rmb_peer.bridges.nats.target import NotStored, Placement, Target

ABSENT_MAX = 10_000
"""Maximum number of the source's keys that are remembered although the copy lacks them."""

_REPAIR_GENERATIONS = 2**32
"""Start of the counters in the message ids of repairs, which the target must not drop as duplicates."""

AskKeys = Callable[[tuple[str, ...], int, bool], Awaitable[tuple[KeyPage, list[tuple[Record, bytes]]]]]
"""Callback `(filters, after, with value)` that returns the source's next revisions, and the signed value if wanted."""


@dataclass
class KeyRepair:
    """Compares the keys within `filters` of the source `stream` with the local stream `bucket`, while copying pauses.

    Attributes:
        authors: the publisher's current and earlier keys, in hex.
        repaired: the number of keys that were deleted or written again.
        differing: keys that were changed or removed at the target, or whose value it cannot store.
        orphans: the local sequence of each value that is kept although the source lacks it, by key.
        unsettled: chunk ids with several names, as in the middle of a rename.
        confirmed: the earlier `orphans` that the operator wants deleted.
    """

    subscription: Subscription
    stream: str
    filters: tuple[str, ...]
    progress: Progress
    target: Target
    bucket: str
    ask: AskKeys
    authors: Collection[bytes]
    repaired: int = 0
    differing: list[str] = field(default_factory=list)
    orphans: dict[str, int] = field(default_factory=dict)
    unsettled: set[str] = field(default_factory=set)
    confirmed: Mapping[str, int] = field(default_factory=dict, init=False)

    async def run(self) -> None:
        """Compare and repair. Nothing is changed unless the source has listed all its keys."""
        await self._compare()

    async def _compare(self) -> dict[str, Revision]:
        connection = self.target.connection
        position = self.progress.position
        copy = await self._read_copy()
        source, end, gap = await self._list(copy)
        # NATS can move the creation time of a bucket that keeps its messages.
        is_older = any(0 < revision.time_ns < position.incarnation_ns for revision in source.values())
        created_ns = 0 if is_older else position.incarnation_ns
        max_age = (await connection.api(f"STREAM.INFO.{self.bucket}"))["config"].get("max_age")
        for key, difference in differences(source, copy, position.sequence, self.progress.floor_ns).items():
            if difference == "newer" or (
                difference == "absent" and not await self._may_delete(key, copy[key], end, gap, created_ns)
            ):
                # A value arrives late, and so expires later than at the source.
                expires = difference == "absent" and (max_age or copy[key].has_ttl)
                if not expires or (copy[key].time_ns or 0) <= max(created_ns, self.progress.kept_ns):
                    self.orphans[key] = copy[key].sequence
            elif difference == "changed here" or not await is_intact(connection, self.bucket, key, copy[key]):
                self.differing.append(key)
            elif difference == "absent":
                await self._delete(key, copy[key])
                self.repaired += 1
            elif await self._write_again(key, source[key], copy[key].sequence):
                self.repaired += 1
            else:
                self.differing.append(key)
        self.progress.gap = 0
        return source

    async def _read_copy(self) -> dict[str, Held]:
        return await latest_in(self.target.connection, self.bucket, self.subscription.target_filter, self._held)

    async def _may_delete(self, key: str, held: Held, end: KeyPage, gap: int, created_ns: int) -> bool:
        """Return whether a key that the list lacks may go: on the operator's word, or on evidence of a deletion."""
        if self.confirmed.get(key) == held.sequence:
            return await self._is_absent_at_leader(held, end)
        return (held.time_ns or 0) >= created_ns and await self._was_removed(key, held, end, gap)

    async def _was_removed(self, key: str, held: Held, end: KeyPage, gap: int) -> bool:
        """Return whether the source's leader lacks a key, and neither a restore nor a limit explains that."""
        if (held.time_ns or 0) <= self.progress.kept_ns or not was_deleted(held, end.first, gap):
            return False
        return await self._is_absent_at_leader(held, end)

    async def _is_absent_at_leader(self, held: Held, end: KeyPage) -> bool:
        if end.is_confirmed:
            return True
        page = await self._page((held.subject,), 0)
        return page.is_confirmed and not page.revisions

    async def _delete(self, key: str, held: Held) -> None:
        await delete_key(self.target.connection, self.bucket, key, held.sequence, self.subscription.author)

    def _key_of(self, subject: str) -> str | None:
        """Return the target's subject for a subject of the source, or `None` if it is not compared."""
        is_compared = self.subscription.takes(subject) and any(matches(filter_, subject) for filter_ in self.filters)
        return self.subscription.target_of(subject) if is_compared else None

    def _held(self, message: StreamMessage) -> Held:
        is_deleted = is_marker(message.headers)
        is_own = value_of(message.headers, PUBLIC_KEY) in self.authors
        if (found := from_stored(message.subject, message.headers, b"")) is None:
            is_own = is_own and (is_deleted or is_object_stream(self.stream))  # a repair's marker, or rhio's copy
            return Held(message.sequence, 0 if is_own else None, is_deleted)
        record = found[0]
        is_own = is_own and record.stream == self.stream and self._key_of(record.subject) == message.subject
        revision = record.sequence if value_of(record.headers, TTL) in (None, b"never") else 0
        time_ns = record.timestamp_ns if is_own else None
        has_ttl = value_of(message.headers, TTL) is not None
        return Held(message.sequence, time_ns, is_deleted, revision, record.subject, has_ttl)

    async def _list(self, copy: dict[str, Held]) -> tuple[dict[str, Revision], KeyPage, int]:
        """Return the latest revision of each key, the last page, and `gap` for `was_deleted`.

        A key that changes meanwhile moves to the end, and is still seen.
        """
        position = self.progress.position.sequence
        unread = 0
        source: dict[str, Revision] = {}
        after = 0
        while True:
            page = await self._page(self.filters, after)
            for revision in page.revisions:
                unread += revision.sequence > position
                key = self._key_of(revision.subject)
                if key and (key in copy or key in source or len(source) < len(copy) + ABSENT_MAX):
                    source[key] = revision
            if not page.more:
                return source, page, max(self.progress.gap, page.last if position + unread < page.last else 0)
            after = page.revisions[-1].sequence

    async def _page(self, filters: tuple[str, ...], after: int) -> KeyPage:
        page, _ = await self.ask(filters, after, False)
        if page.filters != filters:
            raise BadRecord("the publication changed during the comparison")
        if page.more and (not page.revisions or page.revisions[-1].sequence <= after):
            raise BadRecord("the publisher's list of keys does not advance")
        return page

    async def _write_again(self, key: str, revision: Revision, attempt: int) -> bool:
        """Copy one message, with `attempt` in its id. Return whether the target can store it."""
        _, values = await self.ask((self.subscription.subject,), revision.sequence - 1, True)
        if [(record.subject, record.sequence) for record, _ in values] != [revision[:2]]:
            raise BadRecord(f"{key} changed during the comparison")
        if why_unstorable(*values[0], key) or revision.sequence in dict(self.progress.skipped):
            return False
        placement = Placement(key, self.subscription.target_of, _REPAIR_GENERATIONS + attempt)
        try:
            async for _stored in self.target.store(values, placement):
                pass
        except NotStored as error:
            if not error.is_oversized:
                raise
            return False
        return True
