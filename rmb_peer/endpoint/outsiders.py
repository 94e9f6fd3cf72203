"""The budget for messages of twins that may call nothing here, and the blocks for those that exceed it.

Rejecting a message costs about as much as delivering one, and all senders share the connection to a relay. So only
the relay can keep a flood from delaying other callers; see `protocol/link/DESIGN.md`.
"""

import logging
from collections.abc import Callable
from typing import NamedTuple

from rmb_peer.protocol.link.outcomes import Block
from rmb_peer.protocol.shares import ShareOf
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.token_bucket import Bucket, Rate

BURST = 1200
PER_S = 100
"""The budget of one outsider, in messages. The burst exceeds a relay's window, so a sender that is only slow to learn
of its rejections gets an error for each request.
"""

MESSAGE_BYTES = 16 * 1024
"""Each so many bytes on the wire count as a further message."""

SERVED_BYTES = 20 * MESSAGE_BYTES
"""The size that is charged for a request which gets a response instead of an error.

A relay slows a sender whose responses are not read, so an outsider must not be able to cause many.
"""

BLOCK_S = 10
TWINS_MAX = 16_384

_LOG = get_logger("gateway")


class _SentBlock(NamedTuple):
    at_s: float
    responses: bool


class Outsiders:
    """Tracks the twins that no access rule allows any command.

    Attributes:
        includes: returns whether a twin is such an outsider.
        share: returns whose budget a twin uses.
    """

    def __init__(
        self,
        block: Callable[[Block], None],
        clock: Callable[[], float],
        *,
        includes: Callable[[int], bool],
        share: ShareOf,
    ) -> None:
        """`block` sends a block, or its end, to the relays. `clock` returns monotonic seconds."""
        self.includes = includes
        self.share = share
        self._block = block
        self._clock = clock
        self._budgets: Lru[int, Bucket] = Lru(TWINS_MAX)
        self._blocks: Lru[int, _SentBlock] = Lru(TWINS_MAX)
        self._all_awaited_until_s = 0.0
        self._awaited_until_s: Lru[int, float] = Lru(TWINS_MAX)

    def __contains__(self, twin: int) -> bool:
        return twin != 0 and self.includes(twin)

    def is_unwanted(self, twin: int) -> bool:
        """Return whether a twin is an outsider from which no response is awaited."""
        return twin in self and not self.is_awaited(twin)

    def is_awaited(self, twin: int) -> bool:
        """Return whether this endpoint has called a twin recently enough to expect a response."""
        return max(self._awaited_until_s.get(twin) or 0.0, self._all_awaited_until_s) > self._clock()

    def await_from(self, twin: int, lifetime_s: int) -> None:
        """Expect responses from a twin for `lifetime_s` seconds, and end a block of them.

        This is recorded for every twin, because the rules may change before the response comes.
        """
        until_s = self._clock() + lifetime_s
        if until_s > (self._awaited_until_s.get(twin) or 0.0):
            self._awaited_until_s.put(twin, until_s)
        if (sent := self._blocks.get(twin)) is not None and sent.responses:
            self._unblock(twin)

    def await_from_all(self, lifetime_s: float) -> None:
        """Expect responses from any twin for `lifetime_s` seconds, because an earlier run has left requests."""
        self._all_awaited_until_s = self._clock() + lifetime_s

    def pardon(self, twin: int) -> None:
        """Restore a twin's budget, and end its block. Call it only for something that it cannot repeat at will."""
        self._budgets.drop(self.share(twin))
        self._unblock(twin)

    def review(self) -> None:
        """End the blocks of twins that the rules now allow something. A relay extends a block while a flood lasts."""
        for twin in [twin for twin in self._blocks if twin not in self]:
            self.pardon(twin)

    def _unblock(self, twin: int) -> None:
        if self._blocks.get(twin) is not None:
            self._blocks.drop(twin)
            self._block(Block(twin, 0))

    def charge(self, twin: int, size_bytes: int) -> bool:
        """Charge an outsider's message to its budget, and return whether it fits. If not, block the twin."""
        now_s = self._clock()
        share = self.share(twin)
        if (budget := self._budgets.get(share)) is None:
            self._budgets.put(share, budget := Bucket(Rate(PER_S, BURST)))
        if budget.wait_s(1, now_s) == 0:
            budget.spend(1 + size_bytes // MESSAGE_BYTES, now_s)
            return True
        if (sent := self._blocks.get(twin)) is None:
            text = "a denied twin sends too many messages; relays are asked to block it"
            event(_LOG, logging.WARNING, text, twin=twin)
        if sent is None or now_s - sent.at_s >= 1:  # again for relays that have connected meanwhile
            self._blocks.put(twin, sent := _SentBlock(now_s, not self.is_awaited(twin)))
            self._block(Block(twin, BLOCK_S, sent.responses))
        return False
