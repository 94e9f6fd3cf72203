"""Turns the entries of a subscription's list into messages and gaps. No I/O.

The gateway reports what it knows. Numbers are compared here too, because a subscription can end or lose its state.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from rmb_peer.queues.topic_messages import Interrupted, TopicEntry
from rmb_peer.runtime.lru import Lru
from rmb_peer.sdk.payloads import decode_json

AUTHORS_MAX = 16_384


@dataclass(frozen=True, slots=True)
class TopicMessage:
    """What somebody said in a topic.

    Attributes:
        twin: who; the signature was checked.
        number: counts this twin's messages to the topic from 1, without gaps.
        payload: the bytes.
        schema: their content type, when the author said.
        sent_at_s: Unix time by the author's clock.
        missed: numbers of the same twin before this one that did not come, because they were read too slowly, or
            nobody had them any more.
        run: the run of the twin's gateway that numbered it; 0 if unknown.
        restarted: the twin's numbering restarts here, because its store went back or was lost. Its last messages
            before that may be missing.
        interrupted: more earlier messages of this twin may be missing than `missed` names, because the subscription was
            interrupted, or because the twin's gateway restarted during a gap.
    """

    twin: int
    number: int
    payload: bytes
    schema: str | None
    sent_at_s: int
    missed: range = range(0)
    run: int = 0
    restarted: bool = False
    interrupted: bool = False

    def json(self) -> Any:
        """The payload as a JSON value; an empty one is `None`.

        Raises:
            ValueError: it is no JSON.
        """
        return decode_json(self.payload)

    def text(self) -> str:
        """The payload as text.

        Raises:
            UnicodeDecodeError: it is no UTF-8.
        """
        return self.payload.decode()


@dataclass(frozen=True, slots=True)
class TopicGap:
    """A loss that is known before the next message arrives; `str` describes it.

    Attributes:
        twin: the author; 0 if the subscription was interrupted, which may affect any author.
        missed: the author's numbers. Its next message names them again.
        reason: why the subscription was interrupted.
    """

    twin: int = 0
    missed: range = range(0)
    reason: str = ""

    def __str__(self) -> str:
        return self.reason or f"messages {self.missed.start} to {self.missed.stop - 1} of twin {self.twin} are missing"


class _Author(NamedTuple):
    """The last number seen; the first that the next message must report; whether it reports a restart; the run."""

    number: int
    unreported: int
    restarted: bool
    run: int
    interruptions: int
    """The reader's count of interruptions at the author's last message; -1 if the next must report one anyway."""


class TopicReader:
    """Remembers how far one subscription is with each author."""

    def __init__(self) -> None:
        """Begin without authors."""
        self._authors: Lru[str, _Author] = Lru(AUTHORS_MAX)
        self._runs: Lru[tuple[str, int], int] = Lru(AUTHORS_MAX)
        self._interruptions = 0

    def read(self, entry: TopicEntry) -> TopicMessage | TopicGap | None:
        """What the entry means; `None` for a receipt or a repeat."""
        if entry.error is not None:
            if entry.error[0] != Interrupted.code:
                return None
            self._interruptions += 1
            return TopicGap(reason=entry.error[1])
        source, number = entry.source, entry.number
        seen = self._runs.get((source, entry.run)) or 0
        if number <= seen:
            return None
        if entry.run:
            self._runs.put((source, entry.run), number)
        first = max(seen + 1, entry.missed[0] if entry.missed else number)
        last, restarted = self._authors.get(source), entry.restarted and not seen
        if last is not None and number <= last.number:
            if entry.data is None and not entry.run and not restarted:
                return None
            restarted = True
        unreported = first
        # After a rollback of the author, a new run reuses numbers that we have read in the earlier one.
        may_be_reused = last is not None and entry.run != last.run and bool(entry.missed) and first <= last.number
        if last is not None and not restarted and not may_be_reused:
            first, unreported, restarted = last.number + 1, last.unreported, last.restarted
        interruptions = self._interruptions if last is None else last.interruptions
        has_gap = first < number or entry.data is None or (restarted and not entry.restarted)
        if last is not None and entry.run != last.run and has_gap:
            interruptions = -1  # the author may have used numbers twice, unseen by the gateway
        if entry.data is None:
            self._authors.put(source, _Author(number, unreported, restarted, entry.run, interruptions))
            return TopicGap(int(source), range(first, number + 1))
        self._authors.put(source, _Author(number, number + 1, False, entry.run, self._interruptions))
        missed, interrupted = range(unreported, number), interruptions != self._interruptions
        return TopicMessage(
            int(source), number, entry.data, entry.schema, entry.now_s, missed, entry.run, restarted, interrupted
        )
