"""Admission control for relayed and direct requests: access rules, request size and open requests per peer."""

from collections import Counter
from collections.abc import Callable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import contextmanager

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.core.object_requests import OBJECTS
from rmb_peer.bridges.core.requests import MESSAGES
from rmb_peer.bridges.errors import RequestTooLarge, TooManyRequests
from rmb_peer.bridges.failover.takeover_notice import TAKEOVER
from rmb_peer.bridges.transports.closed_rules import ClosedRules
from rmb_peer.direct.core.frames import QUESTION_BYTES_MAX
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.direct.core.quota import Quota
from rmb_peer.direct.dispatcher import Handler
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.policy import Policy
from rmb_peer.protocol.errors import NotAllowed, PeerError
from rmb_peer.protocol.shares import ShareOf, share_of

OPEN_MAX = 16 * 1024
OPEN_BYTES_MAX = 64 * 1024 * 1024
SHARES = 16
"""Maximum number and total bytes of incoming requests that a bridge handles at once.

One peer may use 1/`SHARES` of each limit: 1,024 requests and 4 MiB.
"""


class Admission:
    """Checks of each incoming bridge request: its size, the access rules, and the sender's quota of open requests.

    Attributes:
        closed: what earlier rules have closed. The caller stores it.
        counts: rejected requests, by reason.
        on_regrouped: called with the twins that have joined or left a network's group. A transport subscribes
            once it has connections that it may have to close.
    """

    def __init__(self, settings: Callable[[], BridgeSettings]) -> None:
        """Set up the access and quota checks for incoming requests.

        `settings` is called for each request, so that reloaded access rules apply.
        """
        self._settings = settings
        self.closed = ClosedRules(settings().rules)
        self._share: ShareOf = share_of
        self._open = Quota(OPEN_MAX, OPEN_BYTES_MAX, SHARES)
        self.counts: Counter[str] = Counter()
        self.on_regrouped: Callable[[AbstractSet[int]], None] = lambda twins: None
        self._reading: dict[object, int] = {}

    def check(self, peer: int, command: str, size_bytes: int) -> None:
        """Check a request against the size limit and the access rules.

        Raises:
            RequestTooLarge, NotAllowed: the request is rejected.
        """
        if size_bytes > QUESTION_BYTES_MAX:
            text = f"a request to a bridge has at most {QUESTION_BYTES_MAX} bytes, not {size_bytes}"
            raise self._counted(RequestTooLarge(text))
        if not self._permits(peer, command):
            raise self._counted(NotAllowed(peer, command[:80]))

    def use_guests(self, guests: Guests) -> None:
        """Take the partners' shares of the quota from an endpoint's `guests`."""
        self._share = guests.share

    def policy(self, own_twin: int, check: Callable[[Arrival], None], is_awaited: Callable[[int], bool]) -> Policy:
        """Return the policy of a bridge's endpoint, whose requests must pass `check`.

        It admits the guests that `readers` names, and the takeover notices of those that we read (`is_awaited`).
        """

        def admits_guest(twin: int, command: str) -> bool:
            is_notice = command == TAKEOVER and is_awaited(twin)
            return is_notice or self._settings().is_reader(twin, is_guest=True)

        def advise(twin: int, name: str, command: str) -> str | None:
            deny = self._settings().rules.deny
            if command == TAKEOVER or (deny is not None and deny.denies(twin, command)):
                return None
            return f'to let it read a stream or bucket, add "{name}" to its `readers`'

        return Policy(
            check=check,
            is_outsider=lambda twin: twin != own_twin and self.excludes(twin),
            admits_guest=admits_guest,
            advise=advise,
        )

    @contextmanager
    def reloading(self) -> Iterator[None]:
        """Apply the settings that the block installs, also to the requests that are waiting for data."""

        def rights(peer: int) -> set[str]:
            commands = {command for command in (MESSAGES, OBJECTS) if self._permits(peer, command)}
            return commands | self._settings().readable_by(peer)

        before = {peer: rights(peer) for peer in set(self._reading.values())}
        yield
        self.closed.update(self._settings().rules)
        self.regroup({peer for peer, had in before.items() if had - rights(peer)})
        self.recheck_guests()

    def recheck_guests(self) -> None:
        """Make the guests whose requests are waiting for data repeat them, because the settings have changed."""
        self.regroup(set(filter(self._settings().rules.live.is_guest, self._reading.values())))

    def excludes(self, peer: int) -> bool:
        """Return whether a peer may read nothing from this bridge."""
        return not (self._settings().may_know(peer) and (self._permits(peer, MESSAGES) or self._permits(peer, OBJECTS)))

    @contextmanager
    def held(self, peer: int, size_bytes: int) -> Iterator[None]:
        """Count a request against the peer's quota of open requests until the block ends.

        Raises:
            TooManyRequests: the peer has used up its quota.
        """
        share = self._share(peer)
        if not self._open.enter(share, size_bytes):
            text = f"too many open requests: {peer_name(peer)} has to wait for responses before it sends more"
            raise self._counted(TooManyRequests(text))
        try:
            yield
        finally:
            self._open.leave(share, size_bytes)

    @contextmanager
    def unless_regrouped(self, peer: int) -> Iterator[None]:
        """Withhold the result of a block, which may wait long for data, if the peer's groups change meanwhile.

        Raises:
            ErrorAnswer: they have changed, so the peer must repeat its request.
        """
        self._reading[read := object()] = peer
        try:
            yield
        finally:
            is_unchanged = self._reading.pop(read, None) is not None
        if not is_unchanged:
            raise ErrorAnswer(503, f"the groups or rights of {peer_name(peer)} have changed during its request")

    def regroup(self, twins: AbstractSet[int]) -> None:
        """Apply that `twins` have joined or left a network's group."""
        self._reading = {read: peer for read, peer in self._reading.items() if peer not in twins}
        self.on_regrouped(twins)

    def guarded(self, handler: Handler) -> Handler:
        """Return a request handler for direct links that checks size, access and quota before it calls `handler`."""

        async def handle(peer: int, command: str, payload: bytes) -> bytes:
            size_bytes = len(command) + len(payload)
            self.check(peer, command, size_bytes)
            with self.held(peer, size_bytes):
                return await handler(peer, command, payload)

        return handle

    def _permits(self, peer: int, command: str) -> bool:
        return self._settings().permits(peer, command) and not self.closed.denies(peer, command)

    def _counted(self, error: PeerError) -> PeerError:
        self.counts[f"refused: {type(error).__name__}"] += 1
        return error
