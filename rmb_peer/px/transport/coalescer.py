"""Batching of the leader's outgoing proposals and commit notifications.

Without it, each message that a client submits singly would wake every member twice: for the proposal and for the commit
index. With it, only the members that formed the last quorum get a proposal immediately. The commit index travels with
the next proposal. The other members get batches. Safety never depends on this, because Paxos allows any message to be
delayed.
"""

import asyncio
import time
from collections.abc import Callable
from math import inf

from rmb_peer.px.core.entries import size_bytes
from rmb_peer.px.core.messages import Accept, Accepted, AskMark, Decided, Message, Submit, TakeOver

SOON_S = 0.001
"""The leader counts as busy if its next proposal follows a commit within this many seconds.

Only a busy leader delays messages to followers in order to send them in batches.
"""

HELD_S = 0.01
"""Maximum seconds for which the leader delays a proposal or commit notification in order to batch it.

Enough members for a quorum get each proposal immediately, and only the others get it late. If one of the former stops
responding, a client's message is delayed by this time.
"""

ENTRIES_MAX = 32
ENTRY_BYTES_MAX = 16 << 10

AWAITS_S = 1.0
"""Seconds for which the leader suspends batching for a member that is waiting for a result.

The period starts when that member submits messages or asks for the commit index.
"""


class Coalescer:
    """Buffer that delays the leader's non-urgent proposals and commit notifications, and sends them in batches.

    It preserves the order of messages to each member.
    """

    def __init__(self, send: Callable[[str, Message], None], clock: Callable[[], float] = time.monotonic) -> None:
        self._send = send
        self._clock = clock
        self._proposals: dict[str, list[Accept]] = {}
        self._marks: dict[str, Decided] = {}
        self._voted: dict[str, int] = {}
        self._was_late: dict[str, bool] = {}
        self._awaits_until_s: dict[str, float] = {}
        self._decided_s = -inf
        self._coalescing = False
        self._timer: asyncio.TimerHandle | None = None

    def heard(self, member: str, message: Message) -> None:
        """Note a message from `member`, to decide whether the leader may delay and batch its own messages to that
        member.

        A vote shows how far the member has accepted the log. A submission or a request for the commit index suspends
        batching for that member. Call this before the Paxos state machine handles the message.
        """
        if type(message) is Accepted:
            self._voted[member] = message.last
        elif type(message) in (Submit, AskMark):
            self._awaits_until_s[member] = self._clock() + AWAITS_S
            self._release(member)

    def send(self, member: str, message: Message) -> None:
        """Send a message to a member. Non-urgent proposals and commit notifications may be delayed and coalesced."""
        now_s = self._clock()
        may_wait = now_s > self._awaits_until_s.get(member, -inf)
        if type(message) is Decided:
            self._decided_s, self._was_late[member] = now_s, self._voted.get(member, 0) < message.mark
            if self._coalescing and may_wait:
                self._marks[member] = message
                self._release_later()
                return
        elif type(message) is Accept:
            self._coalescing = now_s < self._decided_s + SOON_S
            self._marks.pop(member, None)
            if self._coalescing and may_wait and self._was_late.get(member) and self._hold(member, message):
                self._release_later()
                return
        elif type(message) is TakeOver:
            self._release_all()
        self._release(member)
        self._send(member, message)

    def _hold(self, member: str, proposal: Accept) -> bool:
        """Try to add a proposal to the batch that will be sent to `member` later. Return whether it was added.

        The proposal must continue the batch, with the same ballot and the next slot. It must also fit the size limits.
        """
        held = self._proposals.setdefault(member, [])
        if held and (proposal.ballot != held[-1].ballot or proposal.first != held[-1].first + len(held[-1].entries)):
            return False
        if len(held) >= ENTRIES_MAX or sum(map(size_bytes, proposal.entries)) > ENTRY_BYTES_MAX:
            return False
        held.append(proposal)
        return True

    def _release(self, member: str) -> None:
        mark = self._marks.pop(member, None)
        if held := self._proposals.pop(member, None):
            self._send(member, held[0]._replace(entries=tuple(entry for one in held for entry in one.entries)))
            mark = mark or Decided(held[-1].ballot, held[-1].mark)  # after the entries, or it would fetch them
        if mark is not None:
            self._send(member, mark)

    def _release_later(self) -> None:
        self._timer = self._timer or asyncio.get_running_loop().call_later(HELD_S, self._release_all)

    def _release_all(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        for member in {*self._proposals, *self._marks}:
            self._release(member)
