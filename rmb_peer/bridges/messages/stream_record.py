"""The saved record of one stream of one publisher's twin: the subscriptions that have copied it, oldest first.

The record's name has no filter and no key, so a subscription finds its predecessors after either has changed. Each
entry names the saved progress of one subscription. That value changes with every response, and is where earlier
releases look for it; the record changes only with the settings and keys.
"""

import asyncio
import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple
from weakref import WeakValueDictionary

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.start import NEW, Start
from rmb_peer.bridges.core.subjects import overlap
from rmb_peer.bridges.core.succession import Scope, inherited
from rmb_peer.bridges.identity.earlier_keys import earlier_keys
from rmb_peer.bridges.messages.filter_migration import Sample, identify, unconverted
from rmb_peer.bridges.messages.target_rules import shared_queue
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.state.positions import Positions

_CHANGING: WeakValueDictionary[tuple[int, str], asyncio.Lock] = WeakValueDictionary()
"""A lock for each record that is being changed, by store and name: several subscriptions share one record."""


class _Entry(NamedTuple):
    """A subscription and the name of its progress. It is current until another one has taken over some subjects."""

    name: str
    scope: Scope
    is_current: bool = True


async def note_beginning(positions: Positions, own: Subscription, streams: Sequence[str], now_s: float) -> None:
    """Save what `start = "new"` means, once: the end of these streams, and this time in streams that appear later."""
    if own.options.start == NEW and await positions.load(_beginning_name(own)) is None:
        await positions.save(_beginning_name(own), json.dumps([int(now_s * 1e9), streams]))


async def saved_streams(positions: Positions, own: Subscription) -> dict[str, Progress]:
    """Return the saved progress of a subscription in each stream that has a record."""
    saved = await positions.load_all()
    prefix = _record_name(own, "")
    streams = (name.removeprefix(prefix) for name in saved if name.startswith(prefix))
    return {stream: Progress.from_text(text) for stream in streams if (text := saved.get(own.position_name(stream)))}


def progress_by_filter(saved: Mapping[str, str]) -> dict[tuple[str, str], list[Progress]]:
    """Return the progress in a store's values by publisher and filter, under both `twin N` and the key in hex."""
    found: dict[tuple[str, str], list[Progress]] = {}
    for name in filter(lambda name: name.startswith("stream "), saved):
        twin = name.split()[1]
        for entry in _entries_in(saved[name]):
            progress = Progress.from_text(saved.get(entry.name))
            author = entry.name.partition(":")[0]
            for source in (f"twin {twin}", author):
                found.setdefault((source, entry.scope.subject), []).append(progress)
    return found


def _entries_in(record: str) -> list[_Entry]:
    return [
        _Entry(name, Scope(subject, target, tuple(excluded)), is_current)
        for name, (subject, target, excluded), is_current in json.loads(record)
    ]


def _record_name(own: Subscription, stream: str) -> str:
    return f"stream {own.twins[0]} {stream}"


def _beginning_name(own: Subscription) -> str:
    return f"began {own.twins[0]} {own.subject}"


class StreamRecord:
    """One subscription's access to the record of a stream.

    Attributes:
        is_entered: whether the record lists this subscription as current.
        is_blank: neither this subscription nor a predecessor has left a position.
        unsearched: until then, `Progress.local` of each predecessor, which may have stored more after its last save.
        unwatched: the predecessors whose subjects return. Nobody has refilled those after a restore of the target.
        may_lack_predecessor: this stream has an unlisted position whose filter could not be found.
    """

    def __init__(
        self, positions: Positions, subscription: Subscription, stream: str, connection: NatsConnection
    ) -> None:
        self._connection = connection
        self._same_queue: list[Scope] = []
        """The removed subscriptions that gave this one's work queue the same jobs. They count as predecessors."""
        self._positions = positions
        self._subscription = subscription
        self._stream = stream
        self._name = _record_name(subscription, stream)
        self._own = self._entry_of(subscription)
        self._with_former = subscription
        self.is_blank = False
        self.is_entered = False
        self.unsearched: list[dict[str, int]] = []
        self.unwatched: list[Progress] = []
        self.may_lack_predecessor = False

    async def load(self, targets: Collection[str], sample: Sample | None) -> Progress:
        """Return the subscription's saved progress, or the one that it inherits from its predecessors."""
        entries = await self._entries()
        self._same_queue = []
        removed = [entry.scope for entry in entries if self._is_former_copy(entry)]
        self._same_queue = [one for one in removed if await shared_queue(self._connection, self._own.scope, one)]
        self.is_entered = self._own in entries
        own = self._subscription
        former = [entry for entry in entries if self._is_former_copy(entry)]
        self._with_former = replace(own, overlapping=(*own.overlapping, *(entry.scope for entry in former)))
        related = (
            [self._own] if self.is_entered else filter(self._is_related, [*await self._unlisted(entries), *entries])
        )
        texts = [(entry, await self._positions.load(entry.name)) for entry in related]
        earlier = [(entry, Progress.from_text(text)) for entry, text in texts if text is not None]
        if [entry for entry, _ in earlier] == [self._own]:
            return earlier[0][1]
        if sample is not None and all(entry.scope.subject != self._own.scope.subject for entry, _ in earlier):
            earlier = [*await self._edited(targets, sample), *earlier]
        self.unsearched = [one.local for entry, one in earlier if entry.is_current]
        is_wider = bool(earlier) and not earlier[-1][0].scope.includes(self._own.scope)
        self.unwatched = [one for _, one in earlier[:-1] if is_wider and one.written]
        self.is_blank = not earlier and not self.may_lack_predecessor
        progress = inherited(self._own.scope, await self._start(), [(entry.scope, one) for entry, one in earlier])
        for entry in () if earlier else former:  # the target would drop messages with the ids of that copy
            generation = Progress.from_text(await self._positions.load(entry.name)).generation
            progress.generation = max(progress.generation, generation + 1)
        return progress

    async def _start(self) -> Start:
        own = self._subscription
        if own.options.start == NEW and (text := await self._positions.load(_beginning_name(own))):
            time_ns, streams = json.loads(text)
            return NEW if self._stream in streams else Start(time_ns=time_ns)
        return own.options.start

    def is_others_copy(self, subject: str, stored_as: str) -> bool:
        """Return whether another subscription, current or former, has stored `subject` as `stored_as`."""
        return self._with_former.is_others_copy(subject, stored_as)

    def _is_former_copy(self, entry: _Entry) -> bool:
        """Return whether a removed subscription has stored some of the same messages under other subjects."""
        own = self._subscription
        is_removed = all(other.subject != entry.scope.subject for other in own.overlapping)
        return is_removed and overlap(entry.scope.subject, own.subject) and not self._is_related(entry)

    async def save(self, text: str) -> None:
        """Save the subscription's progress, and then list it in the record. After a crash, `load` inherits again."""
        await self._positions.save(self._own.name, text)
        if self.is_entered:
            return
        async with _CHANGING.setdefault((id(self._positions), self._name), asyncio.Lock()):
            entries = [
                entry._replace(is_current=False) if self._takes_over(entry) else entry
                for entry in await self._entries()
                if entry.name != self._own.name
                and not (self._takes_over(entry) and self._own.scope.includes(entry.scope))  # its marks were inherited
            ]
            await self._positions.save(self._name, json.dumps([*entries, self._own]))
        self.is_entered = True
        self.unsearched = []

    async def authors(self) -> list[bytes]:
        """Return the keys with which the publisher has signed, the current one last."""
        own = self._subscription
        earlier = await earlier_keys(self._positions, own.twins[0])
        return [*(key for key in reversed(earlier) if key != own.author), own.author]

    async def _entries(self) -> list[_Entry]:
        return _entries_in(await self._positions.load(self._name) or "[]")

    async def _unlisted(self, entries: Sequence[_Entry]) -> list[_Entry]:
        """Return where releases without a record saved this subscription's progress."""
        own = self._subscription
        if any(entry.scope.subject == own.subject for entry in entries):
            return [] if any(entry.name == self._own.name for entry in entries) else [self._own]
        return [self._entry_of(replace(own, author=author)) for author in await self.authors()]

    async def _edited(self, targets: Collection[str], sample: Sample) -> list[tuple[_Entry, Progress]]:
        """Return the predecessors with other filters that releases without a record have left, the latest last."""
        authors = await self.authors()
        if not (saved := await unconverted(self._positions, authors, targets)):
            return []
        scopes, unknown = await identify(self._subscription, self._stream, saved, sample)
        if unknown:  # unchanged subscriptions have converted theirs meanwhile
            self.may_lack_predecessor = not unknown.isdisjoint(await unconverted(self._positions, authors, targets))
        names = sorted(scopes, key=lambda name: saved[name].position)
        return [(_Entry(name, scopes[name]), saved[name]) for name in names]

    def _entry_of(self, subscription: Subscription) -> _Entry:
        return _Entry(subscription.position_name(self._stream), subscription.scope)

    def _is_related(self, entry: _Entry) -> bool:
        scope, own = entry.scope, self._own.scope
        return scope.subject == own.subject or scope.has_same_copies(own) or scope in self._same_queue

    def _takes_over(self, entry: _Entry) -> bool:
        own = self._own.scope
        return self._is_related(entry) and not (
            entry.scope.subject in own.excluded or own.subject in entry.scope.excluded
        )
