"""The proxy's limits, and the accounting of the body bytes that it holds in memory. No I/O."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from rmb_peer.connections.core.limits import CONNECTIONS_DEFAULT

OWN_BYTES = 576 * 1024
"""Body bytes that each request, and each response, may always hold. Two parts from `rmb-peer serve` fit."""

SHARED_BYTES = 32 * 2**20
"""Body bytes that all requests together may hold beyond their `OWN_BYTES`."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits that flags set.

    Attributes:
        requests: maximum number of running requests. Twice as many connections may be open.
        body_bytes: maximum size of a request body that is sent as one message.
        timeout_s: limit for the first part of a response, and for each pause after it.
        client_timeout_s: limit for a client to send a request head, to send a body, and to continue reading.
        upload_bytes: maximum size of a request body on a connection, if that is more than `body_bytes`.
        connections: maximum number of exchanges on connections. They do not count as running requests.
        limits_pauses: whether `timeout_s` also limits the pauses in a body of unknown length on a connection.
        waits: whether a request waits for a stopped service, for up to `timeout_s`.
    """

    requests: int
    body_bytes: int
    timeout_s: float
    client_timeout_s: float
    upload_bytes: float = field(default=0, kw_only=True)
    connections: int = field(default=CONNECTIONS_DEFAULT, kw_only=True)
    limits_pauses: bool = field(default=True, kw_only=True)
    waits: bool = field(default=True, kw_only=True)


class MemoryBudget:
    """The bytes that requests share. Large bodies can use it up without affecting small requests."""

    def __init__(self) -> None:
        self.free_bytes = SHARED_BYTES

    @contextmanager
    def share(self) -> Iterator["MemoryShare"]:
        """Yield the account of one request or response, and release its bytes afterwards."""
        share = MemoryShare(self)
        try:
            yield share
        finally:
            share.add(-share.held_bytes)


@dataclass(slots=True)
class MemoryShare:
    """The bytes that one request or response holds."""

    budget: MemoryBudget
    held_bytes: int = 0

    def add(self, count: int) -> bool:
        """Account for `count` more bytes, or fewer if it is negative. Return false if the budget is used up."""
        shared = max(self.held_bytes + count, OWN_BYTES) - max(self.held_bytes, OWN_BYTES)
        if shared > self.budget.free_bytes:
            return False
        self.budget.free_bytes -= shared
        self.held_bytes += count
        return True
