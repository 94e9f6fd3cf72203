"""The senders that one connected client has blocked (`rmb_peer/protocol/link/DESIGN.md`). No I/O."""

from dataclasses import dataclass

from relay.routing_rules import Refusal
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.protocol.link.outcomes import Block
from rmb_peer.runtime.lru import Lru

TWINS_MAX = 256
"""Maximum blocks of one client; about 50 kB."""

BLOCK_S_MAX = 60

REQUEST_S, RESPONSE_S, BYTES_PER_S = 0.01, 0.001, 8 * 1024 * 1024
"""The time for which a rejected envelope occupies its twin. A twin that sends faster than that is paused.

A response costs little, because the blocking client may have asked for it. A client can slow its senders more than this
by reading slowly (`delivery.PACE_S_MAX`).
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
        """Start, renew or end the block of a twin."""
        self._entries.put(block.twin, _Entry(now_s + min(block.seconds, BLOCK_S_MAX), block.responses))

    def refusal(self, twin: int, size_bytes: int, now_s: float, *, is_request: bool) -> tuple[Refusal, float] | None:
        """Return the rejection of an envelope from `twin`, and the seconds to pause its sender; `None` if not blocked.

        All connections of the twin share one rate. Exceeding it extends the block.
        """
        entry = self._entries.get(twin)
        if entry is None or (left_s := entry.until_s - now_s) <= 0 or not (is_request or entry.responses):
            return None
        cost_s = (REQUEST_S if is_request else RESPONSE_S) + size_bytes / BYTES_PER_S
        is_flood = entry.read_at_s > now_s
        entry.read_at_s = min(max(entry.read_at_s, now_s) + cost_s, now_s + PAUSE_S_MAX)
        if is_flood:
            entry.until_s = max(entry.until_s, entry.read_at_s + LINGER_S)
        text = f"the destination denies twin {twin}, and has blocked it after too many messages: send fewer"
        retry_after_ms = int(left_s * 1000) + 1 if is_request else 0  # retries of responses would add to the flood
        return Refusal("blocked", text, NotAllowed.code, retry_after_ms), entry.read_at_s - now_s
