"""Judges durable messages, files, streams, cancellations and connections. Pure, and imports nothing from the product.

No fault of this campaign loses stored data or lasts as long as a durable message lives, so nothing is excused.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

DURABLE, FILE, STREAM, CANCELLED, CONNECTION = "durable", "file", "stream", "cancelled", "connection"
CLEAN, RESET = "clean", "reset"
RESPONSE, PART, ERROR = "response", "part", "error"
"""The kinds of entries besides receipts, whose kind is their stage. A `PART` has `more`; a `RESPONSE` does not."""

CANCELLED_CODE = 499
UNDELIVERED, UNFINISHED = "never delivered", "no outcome"
"""The violations that waiting can still resolve."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a `ret` list.

    Attributes:
        number: the field `part` of a stream's entry, or the code of an error.
        intact: whether the payload is the right one for this request and number.
        run: identifies the run of the handler that produced a part.
    """

    kind: str
    number: int | None = None
    intact: bool = True
    duplicate: bool = False
    run: str = ""


@dataclass(slots=True)
class Sent:
    """A request, and what its `ret` got.

    Attributes:
        key: names its payload. A second request with the same idempotency key has the same one.
        expected: for a durable message, the kinds of entries that `ret` must get, in order.
        parts: for a stream, how many parts its handler yields.
        served: for a cancelled request, whether a service exists that could respond first.
    """

    flow: str
    key: str
    expected: tuple[str, ...] = ()
    parts: int = 0
    served: bool = True
    entries: list[Entry] = field(default_factory=list)

    @property
    def ended(self) -> bool:
        return any(entry.kind in (RESPONSE, ERROR) for entry in self.entries)


@dataclass(slots=True)
class Transfer:
    """One direction of a connection, whose sender writes `size` bytes and then half-closes.

    Attributes:
        is_prefix: whether the bytes received are the first ones of those sent.
        ending: what the receiver saw after them: `CLEAN`, `RESET`, or nothing yet.
    """

    size: int
    received: int = 0
    is_prefix: bool = True
    ending: str = ""


@dataclass(slots=True)
class Connection:
    """A client's attempt to connect.

    Attributes:
        accepted: how often the server got its first bytes.
        is_late: whether it began after the last fault.
    """

    upload: Transfer
    download: Transfer
    accepted: int = 0
    is_late: bool = False

    @property
    def is_complete(self) -> bool:
        return self.upload.ending == self.download.ending == CLEAN


@dataclass(slots=True)
class History:
    """One direction: a site's requests by `ref` in the order of the pushes, and the durable ones as they arrived.

    Files have their own order. A damaged payload or file is recorded with an empty key.
    """

    sent: dict[str, Sent] = field(default_factory=dict)
    delivered: list[str] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    connections: dict[str, Connection] = field(default_factory=dict)
    delivered_files: list[str] = field(default_factory=list)

    @property
    def has_recovered(self) -> bool:
        return any(one.is_late and one.is_complete for one in self.connections.values())


@dataclass(slots=True)
class Findings:
    """`violations` has the references or keys by rule; `counts` shows what the campaign exercised."""

    violations: dict[str, list[str]] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)

    @property
    def outstanding(self) -> int:
        return sum(len(names) for rule, names in self.violations.items() if rule.endswith((UNDELIVERED, UNFINISHED)))


def check(histories: Sequence[History]) -> Findings:
    violations: dict[str, list[str]] = {}
    counts: Counter[str] = Counter()
    for history in histories:
        for rule, name in _violations(history):
            violations.setdefault(rule, []).append(name)
        for sent in history.sent.values():
            errors = [f"error {entry.number}" for entry in sent.entries if entry.kind == ERROR]
            repeated = ["repeated key"] * any(entry.duplicate for entry in sent.entries)
            counts.update(f"{sent.flow}: {name}" for name in ("sent", *errors, *repeated))
            if sent.flow not in (DURABLE, FILE) and sent.ended and not errors:
                counts[f"{sent.flow}: complete"] += 1
            if parts := sum(entry.kind == PART for entry in sent.entries):
                counts[f"{sent.flow}: parts"] += parts
        for one in history.connections.values():
            outcome = "complete" if one.is_complete else "interrupted" if one.accepted else "not opened"
            counts[f"{CONNECTION}: {outcome}"] += 1
            counts[f"{CONNECTION}: bytes"] += one.upload.received + one.download.received
    return Findings(violations, dict(sorted(counts.items())))


def _violations(history: History) -> Iterator[tuple[str, str]]:
    yield from (("entry for an unknown request", name) for name in history.unknown)
    positions: dict[str, dict[str, int]] = {DURABLE: {}, FILE: {}}
    for reference, sent in history.sent.items():
        keys = positions.get(sent.flow)
        rules = list(_outcome(sent) if keys is None else _receipts(sent, sent.key in keys))
        if not all(entry.intact for entry in sent.entries):
            rules.append("damaged payload")
        yield from ((f"{sent.flow}: {rule}", reference) for rule in rules)
        if keys is not None:
            keys.setdefault(sent.key, len(keys))
    for flow, delivered in (DURABLE, history.delivered), (FILE, history.delivered_files):
        yield from ((f"{flow}: {rule}", key) for rule, key in _deliveries(positions[flow], delivered))
    for key, connection in history.connections.items():
        yield from ((f"{CONNECTION}: {rule}", key) for rule in _transfers(connection))
    if history.connections and not history.has_recovered:
        yield f"{CONNECTION}: none completed after the faults", next(reversed(history.connections))


def _transfers(connection: Connection) -> Iterator[str]:
    """A prefix of the bytes in each direction, and then a reset, or a clean end after all of them."""
    if connection.accepted > 1:
        yield "opened twice"
    for transfer in (connection.download, connection.upload) if connection.accepted else (connection.download,):
        if not transfer.is_prefix:
            yield "bytes that were not sent"
        elif not transfer.ending:
            yield UNFINISHED
        elif transfer.ending == CLEAN and (transfer.received < transfer.size or not connection.accepted):
            yield "truncated without a reset"


def _deliveries(positions: dict[str, int], delivered: Sequence[str]) -> Iterator[tuple[str, str]]:
    seen: set[str] = set()
    newest = -1
    for key in delivered:
        if key not in positions:
            yield "damaged or unknown message", key
        elif key in seen:
            yield "delivered twice", key
        elif positions[key] < newest:
            yield "out of order", key
        seen.add(key)
        newest = max(newest, positions.get(key, -1))
    yield from ((UNDELIVERED, key) for key in positions if key not in seen)


def _receipts(sent: Sent, is_repeat: bool) -> Iterator[str]:
    kinds = tuple(entry.kind for entry in sent.entries)
    if ERROR in kinds:
        yield "failed"
    elif kinds != sent.expected[: len(kinds)]:
        yield "receipts missing, repeated or out of order"
    elif kinds != sent.expected:
        yield UNFINISHED
    elif any(entry.duplicate for entry in sent.entries) != is_repeat:
        yield "wrong `duplicate`"


def _outcome(sent: Sent) -> Iterator[str]:
    """Parts from one run without a gap, and then exactly one last entry."""
    parts = [entry for entry in sent.entries if entry.kind == PART]
    endings = [entry for entry in sent.entries if entry.kind != PART]
    if [part.number for part in parts] != list(range(min(len(parts), sent.parts))):
        yield "parts missing, repeated or out of order"
    if len({part.run for part in parts}) > 1:
        yield "parts of two runs"
    if not endings:
        yield UNFINISHED
    elif len(endings) > 1:
        yield "second outcome"
    elif sent.entries[-1].kind == PART:
        yield "part after the end"
    elif endings[0].kind != ERROR and len(parts) < sent.parts:
        yield "truncated without an error"
    elif sent.flow == STREAM and (endings[0].kind, endings[0].number) == (ERROR, CANCELLED_CODE):
        yield "cancelled without a cancellation"
    elif not sent.served and (endings[0].kind, endings[0].number) != (ERROR, CANCELLED_CODE):
        yield "cancellation had no effect"
