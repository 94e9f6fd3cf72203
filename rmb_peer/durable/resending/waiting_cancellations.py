"""The cancellations that a gateway has not processed yet, and the dead letters that they name."""

import math
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from rmb_peer.durable.generations import kept_start, without_suffix
from rmb_peer.durable.letters.letter import Letter, fields_of
from rmb_peer.durable.letters.reader import LetterReader
from rmb_peer.durable.letters.versions import Subject, subjects_of
from rmb_peer.protocol.groups import is_marked_group
from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import Cancellation, parse_cancellation
from rmb_peer.queues.codec.messages import MalformedMessage, parse_request
from rmb_peer.queues.received.search import STEP_BYTES, STEP_ENTRIES
from rmb_peer.queues.scripts import lua


class _Waiting(NamedTuple):
    """A cancellation. The newer it is, the lower its `rank`."""

    rank: int
    entry: Cancellation


class WaitingCancellations:
    """A snapshot. Take it before reading the letters: a cancellation that it lacks has then deleted its own."""

    def __init__(self, store: LetterReader) -> None:
        self._twins = {name: str(twin) for twin, name in store.site_names().items()}
        self._accepted_rank: dict[str, int] = {}
        self._by_key: dict[str, list[_Waiting]] = {}
        self._by_start: dict[str | None, list[_Waiting]] = {}
        """Those that name a key's generations too, by the part before the suffix."""
        for rank, entry in enumerate(_entries(store)):
            if entry.accepted:
                self._accepted_rank.setdefault(entry.accepted, rank)
            if entry.key:
                self._by_key.setdefault(entry.key, []).append(_Waiting(rank, entry))
            if entry.key and not entry.is_exact:
                self._by_start.setdefault(kept_start(entry.key.encode()), []).append(_Waiting(rank, entry))

    def __bool__(self) -> bool:
        return bool(self._by_key)

    def names(self, letter: Letter) -> bool:
        """Return whether one of them is for a letter's message. A key spares the messages that were accepted later.

        A cancellation by uid does not count, because it leaves the letter, and spares a later retry.
        """
        accepted_rank = self._accepted_rank.get(letter.uid, math.inf)
        return bool(self) and any(
            rank < accepted_rank and self._matches(entry, subject, letter)
            for subject in subjects_of(letter, self._twins)
            for rank, entry in self._with_key(subject.key)
        )

    def _with_key(self, key: str) -> list[_Waiting]:
        return self._by_key.get(key, []) + self._by_start.get(without_suffix(key), [])

    def _matches(self, entry: Cancellation, subject: Subject, letter: Letter) -> bool:
        if entry.accepted and not (entry.command == subject.command and "key" in fields_of(letter)):
            return False  # a replacement ends no message that has started
        return any(self._may_be(str(site), subject.site) for site in entry.sites)

    def _may_be(self, given: str, site: str) -> bool:
        """Only the gateway can list a group, or tell whether a new name belongs to a twin that has no known one."""
        given = self._twins.get(given, given)
        if given == site or is_marked_group(given):
            return True
        return given.isdecimal() != site.isdecimal() and {given, site}.isdisjoint(self._twins.values())


def _entries(store: LetterReader) -> Iterator[Cancellation]:
    """Read along a cancellation's way, so that one which moves is still found. The gateway reports malformed ones."""
    for raw in _requests(store):
        with suppress(MalformedMessage):
            request = parse_request(raw)
            if (options := request.durability) and (options.cancels or options.supersedes):
                yield Cancellation(None, None, None, request.sites, key=options.key)
    for name in (keys.CANCELLATIONS, keys.TAKING_CANCELLATIONS, f"{keys.TAKING_CANCELLATIONS}:batch"):
        for raw in _newest_first(store, name):
            with suppress(MalformedMessage):
                yield parse_cancellation(raw)


def _requests(store: LetterReader) -> Iterator[bytes]:
    yield from _newest_first(store, keys.LOCAL_REQUESTS)
    yield from _newest_first(store, keys.TAKING_REQUESTS)
    yield from store.outbox_requests()


def _newest_first(store: LetterReader, name: str) -> Iterator[bytes]:
    """Yield the entries of an input list. Some are repeated if the gateway dequeues meanwhile."""
    source = lua("cancel_input.lua")
    unread = -1 if store.call("TYPE", name) == b"list" else 0
    while unread:
        unread, entries = store.call("EVAL", source, 0, 0, name, "read", unread, STEP_ENTRIES, STEP_BYTES)
        yield from entries
