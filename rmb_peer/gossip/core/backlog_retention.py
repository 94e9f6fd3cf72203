"""Keeps a publisher's own messages beyond their retention time while a slow member is still receiving them."""

import math
from itertools import count

from rmb_peer.gossip.core.authors import AuthorMemory
from rmb_peer.gossip.core.messages import Body, Digest, Fetch, PeerId, Stamp

RENEWAL_INTERVAL_S = 60.0
"""Minimum time between two renewals of a message, so that most digests and fetches cause no work."""


class BacklogRetention:
    """Renews the messages of this node that a member has yet to receive.

    A member's position is the last message that it has without a gap. Only later messages are renewed, and only while
    the message at the position is cached. A member that is stuck therefore stops counting when that message expires.
    """

    def __init__(self, me: PeerId, memory: AuthorMemory, retention_s: float) -> None:
        self._me = me
        self._memory = memory
        self._retention_s = retention_s
        self._needed_until_s = -math.inf

    def observe(self, body: Body, now_s: float) -> None:
        """Renew the messages after the positions that a member's `Digest` or `Fetch` reveals. Ignore other types."""
        if type(body) is Digest:
            for author, incarnation, _, upto in body.entries:
                if author == self._me:
                    self._renew_after(incarnation, upto, now_s)
        elif type(body) is Fetch:
            for author, incarnation, first, _ in body.ranges:
                if author == self._me:
                    self._renew_after(incarnation, first - 1, now_s)

    def is_needed(self, now_s: float) -> bool:
        """Return whether the latest renewal still lasts. Leaving the topic would discard the renewed messages."""
        return now_s < self._needed_until_s

    def _renew_after(self, incarnation: int, position: int, now_s: float) -> None:
        cached = self._memory.kept
        if Stamp(self._me, incarnation, position) not in cached:
            return
        new_expiry_s = now_s + self._retention_s
        for number in count(position + 1):
            stamp = Stamp(self._me, incarnation, number)
            entry = cached.get(stamp)
            if entry is None or entry.expires_s >= new_expiry_s - RENEWAL_INTERVAL_S:
                return
            self._memory.renew(stamp, now_s)
            self._needed_until_s = new_expiry_s
