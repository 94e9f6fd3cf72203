"""The publisher's side of fetching from the author: serves its own messages to members that are not its neighbors."""

from rmb_peer.gossip.core.authors import AuthorMemory
from rmb_peer.gossip.core.config import RepairConfig
from rmb_peer.gossip.core.messages import Digest, Fetch, Gossip, PeerId
from rmb_peer.gossip.core.repair_budget import RepairBudget

SLOTS = 8
"""Number of members that are served at the same time, not counting neighbors. Each of them costs a send queue."""
SLOT_TTL_S = 10.0
"""Seconds for which a member holds its slot after it has requested a cached message. The value is an estimate."""


class BacklogServer:
    """Responds to the fetches of non-neighbors. Any member can send one, so they share a few slots and a rate limit."""

    def __init__(self, me: PeerId, config: RepairConfig, memory: AuthorMemory) -> None:
        self._me = me
        self._config = config
        self._memory = memory
        self._budget = RepairBudget(float(config.history_max), 0.0)
        self._slots: dict[PeerId, float] = {}
        """The time at which each member's slot expires."""

    def respond(self, member: PeerId, request: Fetch, now_s: float) -> list[Digest | Gossip]:
        """Return the response to a fetch. Ranges of other publishers are ignored.

        The response begins with a digest of the requested incarnations, from which a member without a slot learns
        whether to keep trying. The messages follow.
        """
        ranges = [wanted for wanted in request.ranges if wanted.author == self._me]
        lives = dict.fromkeys((self._me, wanted.incarnation) for wanted in ranges)
        response: list[Digest | Gossip] = []
        if available := self._memory.digest_entries(lives):
            response.append(Digest(tuple(available), answer=True))
        repairs = self._memory.repairs(ranges, self._config.fetch_max)
        if repairs and self._admit(member, now_s):
            allowed = self._budget.take(len(repairs), self._config.serve_per_s, self._config.history_max, now_s)
            response += repairs[:allowed]
        return response

    def _admit(self, member: PeerId, now_s: float) -> bool:
        """Give a member a slot, or extend the one that it has. Return False if other members hold all slots."""
        for holder, expires_s in list(self._slots.items()):
            if expires_s <= now_s:
                del self._slots[holder]
        is_admitted = member in self._slots or len(self._slots) < SLOTS
        if is_admitted:
            self._slots[member] = now_s + SLOT_TTL_S
        return is_admitted
