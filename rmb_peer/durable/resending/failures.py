"""The receiver's record of failures: its reader, the script that changes it, and an operator's steps with it."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from rmb_peer.durable import keys
from rmb_peer.durable.letters.reader import LetterReader
from rmb_peer.durable.scripts import lua
from rmb_peer.queues.keys import PROBE

SOURCE = lua("failure_steps.lua")

ENDED = {"RESENT": "resent", "GONE": "already resent, replaced, cancelled or purged there"}
"""The values of `Resend.Outcome` that end a failure, each with the text that follows their number."""

LEFT = {
    "ACKNOWLEDGED": "given up by its operator",
    "TOLD": "whose error the sending program may have read, so it may have sent them again",
    "UNFIT": "with a letter that its operator must check",
    "DENIED": "not resent, because a deny rule there forbids it",
    "UNSUPPORTED": "not resent, because its gateway is older than 0.11.0",  # only in stored outcomes
    "DEPARTED": "not resent, because the site was removed or is no longer shared",
}
"""The same for those that leave the decision to the sender's operator."""


class Failures(NamedTuple):
    """The failed messages of one sender for one command.

    Attributes:
        messages: their number.
        mark: that of the newest. Marks rise, and are close to the Unix time in milliseconds.
        error: the latest.
    """

    twin: int
    command: str
    messages: int
    mark: int
    error: str


class Progress(NamedTuple):
    """The latest request to one sender: how many messages await its answer, and the outcomes by command."""

    asked: int
    outcomes: Mapping[str, Counter[str]]


class FailureReader:
    """The record of failures in a gateway's Redis, through a synchronous client."""

    def __init__(self, redis: Any) -> None:
        self._redis = redis

    def read(self, until: int | None = None) -> list[Failures]:
        """Return the failures up to the mark `until`, the newest first."""
        twins = [int(twin) for twin in self._redis.smembers(keys.FAILURE_SENDERS) if twin.isdigit()]
        batch = self._redis.pipeline(transaction=False)
        for twin in twins:
            batch.hgetall(f"{keys.FAILURE_ERRORS_PREFIX}{twin}")
        groups = [
            (twin, command.decode(errors="replace"), error.decode(errors="replace"))
            for twin, errors in zip(twins, batch.execute(), strict=True)
            for command, error in errors.items()
        ]
        last = "+inf" if until is None else until
        for twin, command, _ in groups:
            key = keys.failures(twin, command)
            batch.zcount(key, "-inf", last).zrevrangebyscore(key, last, "-inf", 0, 1, withscores=True)
        replies = batch.execute()
        found = [
            Failures(twin, command, count, int(newest[0][1]), error)
            for (twin, command, error), count, newest in zip(groups, replies[::2], replies[1::2], strict=True)
            if newest
        ]
        return sorted(found, key=lambda one: -one.mark)

    def progress(self, twin: int) -> Progress:
        """Return what has become of the latest request to a sender."""
        asked = self._redis.zcard(f"{keys.RESEND_ASKED_PREFIX}{twin}")  # first, so that no outcome is missed
        outcomes = defaultdict[str, Counter[str]](Counter)
        for field, count in self._redis.hgetall(f"{keys.RESEND_OUTCOMES_PREFIX}{twin}").items():
            outcome, command = json.loads(field)
            outcomes[command][outcome] = int(count)
        return Progress(asked, outcomes)


def outcomes_text(counts: Mapping[str, int]) -> str:
    """Describe outcomes by their numbers."""
    return "; ".join(f"{counts[name]} {text}" for name, text in (ENDED | LEFT).items() if counts.get(name))


def ask(store: LetterReader, twin: int, chosen: Iterable[Failures]) -> None:
    """Have the gateway ask a sender to resend these failures. One step marks them all, which keeps their order."""
    marks = {one.command: one.mark for one in chosen}
    store.call("EVAL", SOURCE, 1, PROBE, "ask", twin, max(marks.values()), *marks)


def acknowledge(store: LetterReader, chosen: Iterable[Failures]) -> int:
    """Forget these failures, and return their number."""
    return sum(store.call("EVAL", SOURCE, 1, PROBE, "acknowledge", one.twin, one.mark, one.command) for one in chosen)
