"""The senders that one connected client has blocked (`rmb_peer/protocol/link/DESIGN.md`). No I/O."""

from dataclasses import dataclass
from typing import NamedTuple

from relay.routing_rules import Refusal
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.protocol.link.outcomes import Block
from rmb_peer.runtime.lru import Lru

TWINS_MAX = 256
"""Maximum blocks of one client; about 50 kB."""

BLOCK_S_MAX = 60


class Pace(NamedTuple):
    """The envelopes and bytes per second that a blocked twin may send, and the seconds by which it may be ahead."""

    per_s: float
    bytes_per_s: float
    tolerance_s: float


REQUESTS = Pace(100, 8 * 1024 * 1024, 0.0)
RESPONSES = Pace(5000, 32 * 1024 * 1024, 2.0)
"""The rates above which a blocked twin is paused.

The blocking client may have caused the responses by calling that twin. So their rates are about the most that a gateway
can send, and a block cannot be used to slow one.
"""

LINGER_S = 2.0
"""Seconds for which a block outlasts the pause of a twin that keeps flooding."""

PAUSE_S_MAX = 10.0
"""The longest pause; well below the time after which a client gives up on its ping."""


@dataclass(slots=True)
class _Entry:
    until_s: float
    responses: bool
    read_at_s: float = 0.0


class Blocks:
    """One client's blocks. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._entries: Lru[int, _Entry] = Lru(TWINS_MAX)

    def apply(self, block: Block, now_s: float) -> None:
        """Start, renew or end the block of a twin. A renewal keeps the pause that the twin has run up."""
        earlier = self._entries.get(block.twin)
        read_at_s = earlier.read_at_s if earlier is not None and earlier.until_s > now_s else 0.0
        self._entries.put(block.twin, _Entry(now_s + min(block.seconds, BLOCK_S_MAX), block.responses, read_at_s))

    def refusal(self, twin: int, size_bytes: int, now_s: float, *, is_request: bool) -> tuple[Refusal, float] | None:
        """Return the rejection of an envelope from `twin`, and the seconds to pause its sender; `None` if not blocked.

        All connections of the twin share one rate. Exceeding it extends the block.
        """
        entry = self._entries.get(twin)
        if entry is None or (left_s := entry.until_s - now_s) <= 0 or not (is_request or entry.responses):
            return None
        pace = REQUESTS if is_request else RESPONSES
        cost_s = 1 / pace.per_s + size_bytes / pace.bytes_per_s
        is_flood = entry.read_at_s > now_s
        entry.read_at_s = min(max(entry.read_at_s, now_s) + cost_s, now_s + PAUSE_S_MAX)
        if is_flood:
            entry.until_s = max(entry.until_s, entry.read_at_s + LINGER_S)
        text = f"the destination denies twin {twin}, and has blocked it after too many messages: send fewer"
        retry_after_ms = int(left_s * 1000) + 1 if is_request else 0  # retries of responses would add to the flood
        return Refusal("blocked", text, NotAllowed.code, retry_after_ms), entry.read_at_s - now_s - pace.tolerance_s
