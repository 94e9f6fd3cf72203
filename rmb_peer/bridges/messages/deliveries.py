"""The publisher's saved record of which subjects of a queue each reader was sent, and from where (spec bridge 5.3).

A reader confirms a position. That says nothing about the messages that it passed while their subjects were not shared
with it, or that precede its start. The record changes only when a reader starts, goes back or gets another share.
"""

import asyncio
import json
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

from rmb_peer.bridges.core.coverage import LeftOut
from rmb_peer.bridges.core.requests import NUMBER_MAX
from rmb_peer.bridges.core.subjects import intersection, matches, without_covered
from rmb_peer.bridges.state.positions import Positions

SPANS_MAX = 256
"""Maximum number of spans per reader and stream. The oldest is forgotten first, which keeps its messages queued."""

SAVED_BYTES_MAX = 128 * 1024
"""Maximum saved size of one reader's spans, with the same effect."""


class Span(NamedTuple):
    """The subscription to `asked` was sent the messages on `share` with a sequence above `after`, up to `through`."""

    asked: tuple[str, ...]
    share: tuple[str, ...]
    after: int
    through: int = NUMBER_MAX
    left_out: tuple[LeftOut, ...] = ()

    def has(self, subject: str, sequence: int) -> bool:
        """Return whether this message was sent, and was not one that the subscriber drops."""
        is_sent = self.after < sequence <= self.through and any(matches(one, subject) for one in self.share)
        return is_sent and not any(one.has(subject, sequence) for one in self.left_out)

    @classmethod
    def from_json(cls, saved: Sequence[Any]) -> "Span":
        """Restore a span from the lists in which JSON holds it."""
        asked, share, after, through, left_out = saved
        marks = tuple(LeftOut(tuple(filters), tuple(excluded), last) for filters, excluded, last in left_out)
        return cls(tuple(asked), tuple(share), after, through, marks)


_Change = Callable[[list[str], dict[int, list[Span]]], None]


def _continued(spans: Sequence[Span], new: Span) -> list[Span]:
    """Return `spans` after the subscription of `new` got its share: subjects that it has lost end, and none begins."""
    result = []
    for span in spans:
        is_open = span.asked == new.asked and span.through == NUMBER_MAX
        if is_open and span.share != new.share and (kept := _common(span.share, new.share)) != span.share:
            result += [span._replace(through=new.after), span._replace(share=kept)]
        else:
            result.append(span)
    return list(dict.fromkeys(result))


def _latest(spans: list[Span]) -> list[Span]:
    sizes = accumulate(len(json.dumps(span)) for span in reversed(spans[-SPANS_MAX:]))
    return spans[len(spans) - sum(size <= SAVED_BYTES_MAX for size in sizes) :]


def _common(first: Sequence[str], second: Sequence[str]) -> tuple[str, ...]:
    return without_covered(both for one in first for other in second if (both := intersection(one, other)))


class Deliveries:
    """What the readers of one work queue or interest stream were sent. Without `positions`, nothing is saved."""

    def __init__(self, positions: Positions | None, stream: str) -> None:
        self._positions = positions
        self._name = f"delivered {stream}"
        self._changing = asyncio.Lock()
        self._waiting: dict[_Change, None] = {}
        self._is_loaded = False
        self._subjects: list[str] = []
        self._spans: dict[int, list[Span]] = {}

    def was_sent(self, reader: int, subject: str, sequence: int) -> bool:
        """Return whether a message was sent to `reader`, given that the reader's position has passed it."""
        return any(span.has(subject, sequence) for span in self._spans.get(reader, ()))

    def spans_of(self, readers: Iterable[int]) -> list[list[Span] | None]:
        """Return a value that changes whenever `was_sent` does for one of `readers`."""
        return [self._spans.get(reader) for reader in readers]

    async def adopt(self, subject: str, readers: Sequence[int], through: int) -> None:
        """List a durable publication. If it is new to the record, it was served up to `through` without one."""

        def change(subjects: list[str], by_reader: dict[int, list[Span]]) -> None:
            if subject not in subjects:
                subjects.append(subject)
                earlier = Span((), (subject,), 0, through)
                by_reader |= {reader: [*by_reader.get(reader, ()), earlier] for reader in readers if through}

        await self._apply(change)

    async def add(self, reader: int, span: Span, *, is_certain: bool) -> bool:
        """Record the open `span`, and return whether that was done.

        Unless it `is_certain`, a changed share only ends the subjects that it lacks.
        """
        is_added = False

        def change(subjects: list[str], by_reader: dict[int, list[Span]]) -> None:
            nonlocal is_added
            spans = by_reader.get(reader, [])
            if not is_certain:
                spans = _continued(spans, span)
            alike = [one for one in spans if one._replace(after=span.after) == span]
            is_added = is_certain or bool(alike) or all(one.asked != span.asked for one in spans)
            if is_added and all(span.after < one.after for one in alike):
                spans = [*(one for one in spans if one not in alike), span]
            by_reader[reader] = _latest(spans)

        await self._apply(change)
        return is_added

    async def _apply(self, change: _Change) -> None:
        """Save `change` together with all that wait, as when a hub's readers begin at once. None holds unless saved."""
        self._waiting[change] = None
        try:
            async with self._changing:
                if change in self._waiting:
                    await self._load()
                    await self._save(list(self._waiting))
        finally:
            self._waiting.pop(change, None)

    async def _load(self) -> None:
        if not self._is_loaded and self._positions is not None and (text := await self._positions.load(self._name)):
            saved = json.loads(text)
            self._subjects = saved["subjects"]
            self._spans = {
                int(reader): [Span.from_json(one) for one in spans] for reader, spans in saved["spans"].items()
            }
        self._is_loaded = True

    async def _save(self, changes: list[_Change]) -> None:
        subjects = self._subjects.copy()
        spans = self._spans.copy()
        for change in changes:
            change(subjects, spans)
        if self._positions is not None and (subjects, spans) != (self._subjects, self._spans):
            await self._positions.save(self._name, json.dumps({"subjects": subjects, "spans": spans}))
        self._subjects = subjects
        self._spans = spans
        for change in changes:
            self._waiting.pop(change, None)
