"""The table of sessions that are connected to this process.

There is at most one per (twin, session id). The newest wins: the older session is notified, and cannot remove the new
entry, because only the registration that created an entry can remove it (spec rmb 6.2, 10.4).
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from relay.delivery.feed import Feed
from relay.delivery.handover import Handover
from relay.delivery.sender_epochs import UNKNOWN
from relay.limits.occupancy import Occupancy
from relay.routing_rules import Refusal, relay_full, too_many_sessions
from rmb_peer.protocol.address import Address


class RelayFull(Exception):
    """Error raised when the total or per-twin session limit is reached.

    Attributes:
        refusal: the limit that was reached, and the text for the client.
    """

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.text)
        self.refusal = refusal


@dataclass(slots=True, eq=False)
class Session:
    """One client connection's entry in the relay's table of connected sessions.

    Attributes:
        owner: the twin and session id.
        generation: the unique, increasing number of this entry within the process.
        feed: the queue of mailbox entries to send to the client.
        supersede: notifies the connection that a newer one has replaced it.
        handover: the send queue through which envelopes reach the client without passing Redis; only with rmb.2.
        depth: the number of mailbox entries after the last append.
        since: the number that this client got as a sender when it connected. Its envelopes may bypass a receiver's
            mailbox only if that mailbox was read to the end after that; see `SenderEpochs`.
    """

    owner: Address
    generation: int
    feed: Feed
    supersede: Callable[[], None]
    handover: Handover | None = None
    depth: int = 0
    since: int = UNKNOWN


class Sessions:
    """The table of the client sessions that are connected to this relay process, by twin id and session name."""

    def __init__(self, sessions_max: int, per_twin_max: int | None = None) -> None:
        """Create an empty table of connected sessions.

        Args:
            sessions_max: the maximum number of connected sessions.
            per_twin_max: the maximum per twin; `None` for no limit.
        """
        self._sessions_max = sessions_max
        self._per_twin: Occupancy[int] = Occupancy(per_twin_max)
        self._sessions: dict[tuple[int, str | None], Session] = {}
        self._generation = 0

    def limit_per_twin(self, most: int | None) -> None:
        """Set the session limit per twin. Existing sessions stay connected."""
        self._per_twin.most = most

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[Session]:
        return iter(tuple(self._sessions.values()))

    def get(self, owner: Address) -> Session | None:
        """Return the connected session with exactly this address, or `None`."""
        return self._sessions.get(owner)

    def register(
        self, owner: Address, feed: Feed, supersede: Callable[[], None], handover: Handover | None = None
    ) -> Session:
        """Add a connection to the table, replacing an older one with the same address; return its entry.

        Args:
            owner: the twin and session id.
            feed: the queue of mailbox entries to send to the client.
            supersede: called if a newer connection later replaces this one.
            handover: the send queue through which envelopes reach an rmb.2 client without passing Redis.

        Raises:
            RelayFull: a session limit is reached. Replacing an older connection is always allowed.
        """
        key = owner.twin, owner.session
        older = self._sessions.get(key)
        if older is None:
            if len(self._sessions) >= self._sessions_max:
                raise RelayFull(relay_full(self._sessions_max))
            if not self._per_twin.enter(owner.twin):
                raise RelayFull(too_many_sessions(owner.twin, self._per_twin.most or 0))
        self._generation += 1
        session = Session(owner, self._generation, feed, supersede, handover)
        self._sessions[key] = session
        if older is not None:
            older.supersede()
        return session

    def unregister(self, session: Session) -> bool:
        """Remove a session from the table, unless a newer connection with the same address has replaced it.

        Return whether it was removed. Idempotent.
        """
        key = session.owner.twin, session.owner.session
        if self._sessions.get(key) is not session:
            return False
        del self._sessions[key]
        self._per_twin.leave(session.owner.twin)
        return True
