"""What a leader sends at once, and what in one go.

While a client hands in one message after the other, each would wake every member twice: with the proposal, and with the
mark. Then only the members whose votes decided last get a proposal at once, and the next one takes the mark along. The
others get everything together. Safety never depends on this: any message may be late.
"""

import asyncio
import time
from collections.abc import Callable
from math import inf

from rmb_peer.px.core.entries import size_bytes
from rmb_peer.px.core.messages import Accept, Accepted, AskMark, Decided, Message, Submit, TakeOver

SOON_S = 0.001
"""Gathering begins when a proposal follows a mark within this time, and ends with the first that does not."""

HELD_S = 0.01
"""Longest wait of a message; so also of a client, when a member whose vote was counted on falls silent."""

ENTRIES_MAX = 32
ENTRY_BYTES_MAX = 16 << 10

AWAITS_S = 1.0
"""A member whose clients have asked for something hears everything at once for so long."""


class Gathering:
    """Stands between the core and the links, and keeps the order of what goes to each member."""

    def __init__(self, send: Callable[[str, Message], None], clock: Callable[[], float] = time.monotonic) -> None:
        self._send = send
        self._clock = clock
        self._proposals: dict[str, list[Accept]] = {}
        self._marks: dict[str, Decided] = {}
        self._voted: dict[str, int] = {}
        self._was_late: dict[str, bool] = {}
        self._awaits_until_s: dict[str, float] = {}
        self._decided_s = -inf
        self._gathers = False
        self._timer: asyncio.TimerHandle | None = None

    def heard(self, member: str, message: Message) -> None:
        """To be called before the core hears it."""
        if type(message) is Accepted:
            self._voted[member] = message.last
        elif type(message) in (Submit, AskMark):
            self._awaits_until_s[member] = self._clock() + AWAITS_S
            self._release(member)

    def send(self, member: str, message: Message) -> None:
        """As `Links.send`."""
        now_s = self._clock()
        may_wait = now_s > self._awaits_until_s.get(member, -inf)
        if type(message) is Decided:
            self._decided_s, self._was_late[member] = now_s, self._voted.get(member, 0) < message.mark
            if self._gathers and may_wait:
                self._marks[member] = message
                self._release_later()
                return
        elif type(message) is Accept:
            self._gathers = now_s < self._decided_s + SOON_S
            self._marks.pop(member, None)
            if self._gathers and may_wait and self._was_late.get(member) and self._hold(member, message):
                self._release_later()
                return
        elif type(message) is TakeOver:
            self._release_all()
        self._release(member)
        self._send(member, message)

    def _hold(self, member: str, proposal: Accept) -> bool:
        """Whether it fits behind those that wait."""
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
            mark = mark or Decided(held[-1].ballot, held[-1].mark)  # behind the entries, or it would ask for them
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
