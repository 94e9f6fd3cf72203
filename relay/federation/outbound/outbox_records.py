"""The values and errors of outboxes, and how they are parsed from the replies of Redis. No I/O."""

from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from relay.federation.outbound.transport import QueuedEnvelope
from relay.federation.settings import FederationSettings
from rmb_peer.protocol.errors import LocalError


class OutboxFailed(LocalError):
    """An outbox operation failed. The message contains no internal address, so it is safe to send to a requester."""


class OutboxFull(OutboxFailed):
    """An outbox limit is reached; the message names the limit."""


@dataclass(frozen=True, slots=True)
class OperatorFlags:
    """The operator's commands for one relay's outbox.

    Attributes:
        paused: send nothing.
        retry: skip the backoff and retry now.
        drain: reroute every queued envelope to another relay, or fail it.
    """

    paused: bool = False
    retry: bool = False
    drain: bool = False


@dataclass(frozen=True, slots=True)
class OutboxView:
    """The current state of the outbox for one remote relay.

    Attributes:
        count, size_bytes: the number and total size of the queued envelopes.
        oldest_at_s: when the oldest entry was queued, in Unix seconds; 0 if the outbox is empty.
        mine: whether this process holds the lease, the expiring lock that makes a process the outbox's only sender.
        owner: the process that holds the lease; empty for none.
        health: the remote relay's serialised health, as last written by `Outboxes.save`.
        orders: the operator's commands to pause, retry or drain the outbox.
    """

    count: int = 0
    size_bytes: int = 0
    oldest_at_s: float = 0.0
    mine: bool = False
    owner: str = ""
    health: bytes | None = None
    orders: OperatorFlags = OperatorFlags()


@dataclass(frozen=True, slots=True)
class OutboxPage:
    """One page of outbox entries, oldest first.

    Attributes:
        entries: the envelopes.
        last: the cursor for the next read.
        damaged: ids of entries that hold no envelope.
        complete: whether this is the last page.
    """

    entries: list[QueuedEnvelope]
    last: str
    damaged: list[str]
    complete: bool


@dataclass(frozen=True, slots=True)
class MovedEnvelope:
    """An envelope that is migrated from a mailbox to an outbox.

    Attributes:
        id: its entry id in the mailbox.
        data: the serialised envelope.
        expires_at_s: Unix seconds.
    """

    id: str
    data: bytes
    expires_at_s: int


@dataclass(frozen=True, slots=True)
class OutboxShare:
    """How many envelopes and bytes one sender may have queued for remote relays to which delivery is failing.

    `entries` and `bytes` apply per outbox. `all_entries` and `all_bytes` apply to all outboxes together, and only on a
    single Redis server, not on a cluster.
    """

    entries: int = 2**53
    bytes: int = 2**53
    all_entries: int = 2**53
    all_bytes: int = 2**53

    @classmethod
    def of(cls, settings: FederationSettings, percent: int) -> "OutboxShare":
        """Return a per-sender storage quota that is `percent` percent of each outbox limit in `settings`."""
        limits = settings.entries_max, settings.bytes_max, settings.all_entries_max, settings.all_bytes_max
        return cls(*(max(1, limit * percent // 100) for limit in limits))


def parse_entries(raw: Any) -> tuple[list[QueuedEnvelope], list[str]]:
    """Return the envelopes in stream entries, and the ids of the entries that hold none."""
    entries = []
    damaged = []
    for id_bytes, values in raw:
        entry_id = id_bytes.decode()
        fields = dict(zip(values[::2], values[1::2], strict=True))
        expires = fields.get(b"x", b"")
        if values[0] == b"_" and expires.isdigit():
            tried = fields.get(b"t", b"").decode(errors="replace")
            payers = fields.get(b"s", b"").decode(errors="replace")
            entries.append(QueuedEnvelope(entry_id, fields[b"_"], int(expires), tried, payers))
        else:
            damaged.append(entry_id)
    return entries, damaged


def position(entry_id: str) -> tuple[int, int]:
    """Parse a Redis stream id into (milliseconds, sequence number)."""
    milliseconds, _, number = entry_id.partition("-")
    return int(milliseconds), int(number)


def ids_moved(answer: bytes) -> list[str]:
    """Return the ids of the mailbox entries that were copied to an outbox, parsed from the reply of the script
    `put.lua`.
    """
    batch, _, results = answer.partition(b" ")
    ids = batch.partition(b";")[0]
    moved = takewhile(lambda result: result[:1].isdigit(), results.split(b" "))
    return [entry_id.decode() for entry_id, _ in zip(ids.split(b","), moved, strict=False)]


def parse_number(text: bytes | None) -> int:
    """Return a stored counter, or 0 if it is missing or damaged."""
    return int(text) if text and text.isdigit() and len(text) < 16 else 0


def parse_view(reply: Any, process: str) -> OutboxView:
    """Return the state of an outbox, given the reply of `look.lua` to `process`."""
    count, owner, oldest, state = reply
    size, health, paused, retry, drain = state
    return OutboxView(
        count=count,
        size_bytes=parse_number(size),
        oldest_at_s=parse_number(oldest.partition(b"-")[0]) / 1000,
        mine=owner == process.encode(),
        owner=owner.decode(errors="replace"),
        health=health,
        orders=OperatorFlags(paused == b"1", retry == b"1", drain == b"1"),
    )
