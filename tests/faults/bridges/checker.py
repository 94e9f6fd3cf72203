"""Checks the contents of origin and target, and the subscriber's status, against two rules.

1. After the faults end, the target holds everything that the origin still holds, once, in order and unchanged, apart
   from what the status reported as skipped.
2. Whenever the target stays behind or incomplete for more than 30 s, the status is not healthy.

This module has no I/O and no clock, and imports nothing from the product.
"""

from collections import Counter
from collections.abc import Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field

BEHIND_S_MAX = 30.0
TOLERANCE_S = 5.0
"""How long a healthy status may coincide with overdue data. Status and contents cannot be read at one instant, and a
bridge that has just recovered needs a moment to copy its backlog."""
LAST_BATCH_S = 10.0
"""A work queue may get a job again that was stored this shortly before an interruption, as the reference says."""

Span = tuple[float, float]
Headers = tuple[tuple[bytes, bytes], ...]
_RENAMED = b"X-Rhio-Original-"


@dataclass(frozen=True, slots=True)
class Message:
    """A stored message. The last token of its subject is a serial number, which grows in the order of publishing."""

    sequence: int
    subject: bytes
    header_block: bytes
    payload_digest: str

    @property
    def serial(self) -> int:
        token = self.subject.rpartition(b".")[2]
        return int(token) if token.isdigit() else -1


@dataclass(frozen=True, slots=True)
class Run:
    """A job that the worker took from the target; `stored_s` is by the wall clock."""

    kind: str
    serial: int
    stored_s: float


@dataclass(frozen=True, slots=True)
class Status:
    """What the subscriber reports for one subscription.

    Attributes:
        error: empty if it is healthy.
        skipped: the origin's sequence (or the key) and the reason of the latest skipped messages (or objects).
        skipped_total: how many were skipped in all.
    """

    error: str = ""
    skipped: tuple[tuple[int | str, str], ...] = ()
    skipped_total: int = 0


@dataclass(frozen=True, slots=True)
class Violation:
    """One broken rule; `at_s` counts from the start of the campaign."""

    kind: str
    flow: str
    at_s: float
    detail: str


def headers_of(block: bytes) -> Headers:
    """Parse a header block. A continuation line belongs to the value before it."""
    headers: list[tuple[bytes, bytes]] = []
    for line in filter(None, block.split(b"\r\n")[1:]):
        if line[:1] in b" \t" and headers:
            headers[-1] = (headers[-1][0], headers[-1][1] + b" " + line.strip())
        else:
            name, _, value = line.partition(b":")
            headers.append((name, value.strip()))
    return tuple(headers)


def original_headers(block: bytes) -> Headers:
    """The headers of a message at the target, without those that a bridge adds and with renamed ones restored."""
    return tuple(
        (name.removeprefix(_RENAMED), value)
        for name, value in headers_of(block)
        if name.startswith(_RENAMED) or not name.lower().startswith((b"nats-", b"x-rhio-"))
    )


@dataclass
class Checker:
    """What streams and buckets have in common: the second rule, and the verdict at the end.

    Attributes:
        missing: what the target lacks, and since when.
        skipped: what the status reported as skipped, with the reason.
        overdue_samples: in how many samples the second rule applied.
    """

    flow: str
    violations: list[Violation] = field(default_factory=list)
    missing: dict[Hashable, float] = field(default_factory=dict)
    skipped: dict[Hashable, str] = field(default_factory=dict)
    overdue_samples: int = 0
    _healthy_since_s: float | None = None
    _reported: set[tuple[str, Hashable]] = field(default_factory=set)

    @property
    def is_complete(self) -> bool:
        return not self.missing

    def finish(self, now_s: float, status: Status) -> None:
        """Judge the last sample, taken after the faults have ended and the bridge has had time to catch up."""
        self._report("loss", now_s, self.missing, "not at the target and not reported as skipped")
        if status.error:
            self._report("stays unhealthy", now_s, [status.error], "the status after the faults")

    def _check_health(self, now_s: float, status: Status, missing: Collection[Hashable]) -> None:
        self.missing = {item: self.missing.get(item, now_s) for item in missing}
        self.overdue_samples += any(now_s - since_s > BEHIND_S_MAX for since_s in self.missing.values())
        if status.error:
            self._healthy_since_s = None
            return
        if self._healthy_since_s is None:
            self._healthy_since_s = now_s
        if now_s - self._healthy_since_s > TOLERANCE_S:
            late = [item for item, since_s in self.missing.items() if now_s - since_s > BEHIND_S_MAX + TOLERANCE_S]
            if not any(("healthy while behind", item) in self._reported for item in late):  # once for each incident
                self._report("healthy while behind", now_s, late, f"missing for more than {BEHIND_S_MAX:g} s")

    def _report(self, kind: str, now_s: float, items: Collection[Hashable], text: str) -> None:
        """Record a violation for the items that do not have one of this kind yet."""
        new = [item for item in items if (kind, item) not in self._reported]
        if new:
            self._reported.update((kind, item) for item in new)
            examples = ", ".join(ascii(item)[:300] for item in new[:5]) + (", ..." if len(new) > 5 else "")
            self.violations.append(Violation(kind, self.flow, round(now_s, 1), f"{text} ({len(new)}): {examples}"))


@dataclass
class StreamChecker(Checker):
    """Checks one stream. Violations name messages by their serial number.

    Attributes:
        published: every message that was sent to the origin, by serial number. The target may keep those that the
            origin has lost since.
        undone_skips: the messages that a restored subscriber had skipped after its backup. They may arrive late.
    """

    published: dict[int, Message] = field(default_factory=dict)
    undone_skips: set[Hashable] = field(default_factory=set)
    _verified: set[Message] = field(default_factory=set)
    _status: Status = Status()

    def sample(self, now_s: float, status: Status, origin: Sequence[Message], target: Sequence[Message]) -> None:
        """Check one observation. The status must have been read before the target."""
        self._note_skipped(status, origin)
        seen: set[int] = set()
        repeated, late, newest = [], [], -1
        for message in target:
            serial = message.serial
            if serial in seen:
                repeated.append(serial)
            elif serial < newest and serial not in self.undone_skips:
                late.append(serial)
            seen.add(serial)
            newest = max(newest, serial)
        changed = [message.serial for message in target if not self._is_unchanged(message)]
        self._report("duplicate", now_s, repeated, "stored more than once")
        self._report("order", now_s, late, "stored after a later message")
        self._report("changed content", now_s, changed, "subject, headers or payload differ from what was published")
        serials = (message.serial for message in origin)
        self._check_health(now_s, status, [one for one in serials if one not in seen and one not in self.skipped])

    def _is_unchanged(self, message: Message) -> bool:
        if message not in self._verified:
            sent = self.published.get(message.serial)
            if sent is None or (sent.subject, sent.payload_digest) != (message.subject, message.payload_digest):
                return False
            if headers_of(sent.header_block) != original_headers(message.header_block):
                return False
            self._verified.add(message)
        return True

    def _note_skipped(self, status: Status, origin: Sequence[Message]) -> None:
        """A restored or recreated origin uses sequences again, so an old report must not excuse a new message."""
        if not status.skipped:
            return
        new = Counter(status.skipped) - Counter(self._status.skipped)
        if status.skipped_total - self._status.skipped_total > new.total():
            new = Counter(status.skipped)  # the same report was made again
        reasons = dict(new.keys())
        self.skipped.update({one.serial: reasons[one.sequence] for one in origin if one.sequence in reasons})
        self._status = status


@dataclass
class JobChecker(Checker):
    """Checks that each job runs once, in the order of its kind. Violations name a job by kind and serial number.

    Attributes:
        accepted: the kind of each job that the origin has stored, by serial number.
        shared: the kinds that are published and subscribed to now. Other jobs wait, and are not missing.
        drains: whether a job has to leave the origin after it has arrived.
        interruptions: see `LAST_BATCH_S`.
    """

    accepted: dict[int, str] = field(default_factory=dict)
    shared: frozenset[str] = frozenset()
    drains: bool = False
    interruptions: Sequence[Span] = ()
    _undrained: Collection[int] = ()

    @property
    def is_complete(self) -> bool:
        return not self.missing and not self._undrained

    def sample(self, now_s: float, status: Status, origin: Sequence[Message], runs: Sequence[Run]) -> None:
        """Check one observation; `runs` are all since the start."""
        stored_s: dict[int, float] = {}
        newest: Counter[str] = Counter()
        repeated = []
        late = []
        for run in runs:
            if run.serial not in stored_s:
                if run.serial < newest[run.kind]:
                    late.append((run.kind, run.serial))
            elif not self._may_repeat(stored_s[run.serial]):
                repeated.append((run.kind, run.serial))
            stored_s[run.serial] = run.stored_s
            newest[run.kind] = max(newest[run.kind], run.serial)
        self._report("duplicate", now_s, repeated, "ran more than once")
        self._report("order", now_s, late, "ran after a later job of its kind")
        due = {serial: kind for serial, kind in self.accepted.copy().items() if kind in self.shared}
        self._undrained = [one.serial for one in origin if self.drains and one.serial in due and one.serial in stored_s]
        self._check_health(now_s, status, [(kind, serial) for serial, kind in due.items() if serial not in stored_s])

    def _may_repeat(self, stored_s: float) -> bool:
        return any(start_s - LAST_BATCH_S < stored_s < end_s + 1 for start_s, end_s in self.interruptions)

    def finish(self, now_s: float, status: Status) -> None:
        super().finish(now_s, status)
        self._report("not drained", now_s, self._undrained, "ran, but are still in the origin's queue")


@dataclass
class BucketChecker(Checker):
    """Checks one bucket. Contents are given as a digest of body and metadata for each key.

    Attributes:
        published: key and digest of every version that was sent to the origin.
    """

    published: set[tuple[str, str]] = field(default_factory=set)

    def sample(self, now_s: float, status: Status, origin: Mapping[str, str], target: Mapping[str, str]) -> None:
        """Check one observation. An outdated version, or an object that the origin has deleted, counts as missing."""
        self.skipped = dict(status.skipped)
        changed = [version for version in target.items() if version not in self.published]
        self._report("changed content", now_s, changed, "no version that was published under this key")
        keys = sorted((origin.keys() | target.keys()) - self.skipped.keys())
        # The item includes the target's version: a key that changes often is late only if the target stands still.
        differing = [(key, target.get(key)) for key in keys if origin.get(key) != target.get(key)]
        self._check_health(now_s, status, differing)
