"""A stream or a bucket on its way from origin to target: writes to the origin, and samples both for the checker."""

import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from random import Random

from tests.faults.bridges import traffic
from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.checker import Status, StreamChecker
from tests.faults.bridges.nats_server import message_of
from tests.faults.bridges.processes import Unavailable, retry


class Flow:
    """What streams and buckets have in common.

    Attributes:
        lock: held while contents are sampled, and while a fault replaces them.
        writing: held while the origin is written to.
        contents: of each side, as last read; they stay while a server is offline.
        is_current: whether the last sample could read both sides.
        in_trash: how many objects the target's trash holds at the end.
    """

    write_every_s: float
    remedies: dict[str, tuple[str, ...]]
    """The command that an operator runs when the status names it."""

    def __init__(self, name: str, origin: Bridge, target: Bridge, seed: int, is_odd: bool) -> None:
        self.name, self.origin, self.target = name, origin, target
        self.lock, self.writing = threading.RLock(), threading.RLock()
        self.status = Status("not sampled yet")
        self.is_current = False
        self.written = 0
        self.in_trash = 0
        self._random = Random(f"{seed} traffic {name}")
        self._is_odd = is_odd

    @property
    def is_settled(self) -> bool:
        """Whether the target was complete and healthy in the last sample."""
        return self.is_current and self.checker.is_complete and not self.status.error

    def install(self) -> None:
        """Create it on both sides, and add it to the settings of both bridges."""
        self.create(self.origin)
        self.create(self.target)
        self.origin.set_entries(self.name, self.publication)
        self.target.set_entries(self.name, self.subscription)

    def sample(self, clock: Callable[[], float], *, use_cache: bool = True) -> None:
        with self.lock:
            now_s, status, is_current = clock(), self._status(), True
            for side in (self.origin, self.target):
                try:
                    self.contents[side] = self._read(side, use_cache)
                except Unavailable:
                    is_current = False
                    if side is self.origin:  # a new skip may name a message that has not been sampled yet
                        status = replace(self.status, error=status.error)
            self._check(now_s, status)
            self.status, self.is_current = status, is_current

    def finish(self, now_s: float, status: Status) -> None:
        """Judge the last sample."""
        self.checker.finish(now_s, status)

    def _check(self, now_s: float, status: Status) -> None:
        self.checker.sample(now_s, status, self.contents[self.origin], self.contents[self.target])


class StreamFlow(Flow):
    """A stream with the subjects `NAME.a.>` and `NAME.b.>`."""

    write_every_s = 0.7

    def __init__(self, name: str, origin: Bridge, target: Bridge, seed: int, is_odd: bool, dedupe_s: int) -> None:
        super().__init__(name, origin, target, seed, is_odd)
        self.checker = StreamChecker(name)
        self.contents = {origin: [], target: []}
        self.filter = f"{self.prefix}>"
        self.subjects = [f"{self.prefix}{token}.>" for token in "ab"]
        self.publication = ("publish.subjects", {"subject": self.filter, "stream": name, "readers": [target.twin]})
        wanted = {"twin": origin.twin, "subject": self.filter, "stream": self.stream_at(target)}
        self.subscription = ("subscribe.subjects", wanted)
        self.remedies = {"bridge rewind": ("rewind", "--subject", self.filter, "--to", "all")}
        self._dedupe_s = dedupe_s

    @property
    def prefix(self) -> str:
        return f"{self.name.lower()}."

    def stream_at(self, side: Bridge) -> str:
        return self.name

    def _settings(self, side: Bridge) -> dict[str, object]:
        return {"name": self.stream_at(side), "subjects": self.subjects, "duplicate_window": self._dedupe_s * 10**9}

    def create(self, side: Bridge) -> None:
        retry(lambda: side.nats.api(f"STREAM.CREATE.{self.stream_at(side)}", self._settings(side)))

    def update(self, side: Bridge, **changes: object) -> None:
        """Give the stream these settings instead of the usual ones."""
        retry(lambda: side.nats.api(f"STREAM.UPDATE.{self.stream_at(side)}", self._settings(side) | changes))

    def delete(self, side: Bridge) -> None:
        def attempt() -> None:
            with self.lock:
                self.contents[side] = []
                side.nats.delete_stream(self.name)

        retry(attempt)

    def count_messages(self) -> int:
        """How many different messages origin and target hold together."""
        with self.lock:
            return len({one.serial for side in self.contents for one in self._read(side, use_cache=True)})

    def write(self, payload: bytes | None = None) -> None:
        """Publish the next message, once. Only the origin's contents tell whether it was stored."""
        with self.writing, suppress(Unavailable):
            serial = len(self.checker.published) + 1
            is_odd = self._is_odd and payload is None
            subject, block, generated = traffic.message(self._random, self.name, serial, is_odd=is_odd)
            payload = generated if payload is None else payload
            self.checker.published[serial] = message_of(0, subject, block, payload)
            self.origin.nats.request(subject, payload, block)
            self.written += 1

    def _status(self) -> Status:
        return self.target.stream_status(self.prefix)

    def _read(self, side: Bridge, use_cache: bool):
        return side.nats.read(self.name, self.contents[side] if use_cache else [])
