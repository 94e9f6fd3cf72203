"""Sends each request over the direct link or through relays, whichever `core/path_choice.py` has found faster."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field

from rmb_peer.direct.core.path_choice import Attempt, PathChoice, Route
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.links import Links
from rmb_peer.direct.twins import AskThroughRelays
from rmb_peer.protocol.errors import NoAnswer, RmbError
from rmb_peer.runtime.logs import event, get_logger

PING_S = 10.0
"""Timeout in seconds for a ping, an empty request to a peer.

Pings measure round trips, and confirm that earlier requests have arrived.
"""

AVOID_S = 10.0
"""Seconds for which the direct link carries everything after the relays have failed to reach the peer."""

_AVOIDS_RELAYS = ContextVar("avoids_relays", default=False)
_LOG = get_logger("direct")


@contextmanager
def avoiding_relays(avoids: bool) -> Iterator[None]:
    """Context manager that makes requests use an open direct link, even if the relays are faster.

    It applies only if `avoids` is true. It also covers tasks that are started inside the block.
    """
    token = _AVOIDS_RELAYS.set(avoids)
    try:
        yield
    finally:
        _AVOIDS_RELAYS.reset(token)


@dataclass
class _Peer:
    """The path selection state for one peer.

    It holds the choice between the direct link and the relays. It also remembers the path of the last ordered request.
    """

    choice: PathChoice = field(default_factory=PathChoice)
    ordered_route: Route | None = None
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    is_pinged: bool = False
    logged: tuple[Route, str] | None = None
    relays_again_s: float = 0.0


class Paths:
    """Sends each request to a peer over the faster of two paths: the direct link or the relays.

    It keeps measurements for each peer that has an open direct link.
    """

    def __init__(
        self, links: Links, relays: AskThroughRelays, has_relay: Callable[[], bool], ping: str, tasks: asyncio.TaskGroup
    ) -> None:
        """Create the object that sends each request over a direct link (`links`) or through `relays`.

        The relays are used only while `has_relay()` is true. `ping` is a command that peers answer at once, possibly
        with an error. `tasks` owns the background requests.
        """
        self._links = links
        self._has_relay = has_relay
        self._ping_command = ping
        self._tasks = tasks
        self._ask: dict[Route, AskThroughRelays] = {Route.DIRECT: links.ask, Route.RELAY: relays}
        self._clock = asyncio.get_running_loop().time
        self._peers: dict[int, _Peer] = {}

    def in_use(self, peer: int) -> tuple[Route, str]:
        """Return the path that carries the traffic with `peer`, and why."""
        if not self._links.is_open(peer):
            return Route.RELAY, self._links.state(peer).last_error or "no direct link is open"
        state = self._peer(peer)
        if not self._relays_work(state):
            return Route.DIRECT, "the relays do not reach the peer"
        return state.choice.in_use

    def relays_failed(self, peer: int) -> None:
        """Record that a request to `peer` failed through the relays.

        If the direct link is open, requests use it for the next `AVOID_S` seconds.
        """
        if self._links.is_open(peer):
            self._peer(peer).relays_again_s = self._clock() + AVOID_S

    async def ask(self, peer: int, command: str, payload: bytes, timeout_s: float, *, is_ordered: bool) -> bytes:
        """Send a request to a peer, over the direct link or the relays, and return the response.

        The peer starts handling requests with `is_ordered` in the order of the calls. Any other request must be safe to
        repeat.

        Raises:
            NoDirectLink: there is no link, or it broke; retry through relays.
            RmbError: the peer returned an error or did not respond.
        """
        if _AVOIDS_RELAYS.get():
            return await self._links.ask(peer, command, payload, timeout_s)
        if not self._links.is_open(peer):
            self._peers.pop(peer, None)  # the next link may take another way
            await self._links.open(peer)
        state = self._peer(peer)
        until_s = self._clock() + timeout_s
        choice = state.choice

        async def ask_on(route: Route) -> bytes:
            if is_ordered:
                await self._keep_order(peer, state, route)
            return await self._ask[route](peer, command, payload, max(1.0, until_s - self._clock()))

        if not self._relays_work(state):
            return await ask_on(Route.DIRECT)
        attempt = choice.start(self._clock(), is_ordered=is_ordered)
        try:
            return await self._measured(choice, attempt, ask_on(attempt.route))
        except TimeoutError:
            choice.late(attempt)
            with suppress(RmbError):
                return await ask_on(attempt.route.other)
            return await ask_on(attempt.route)  # slow is better than broken
        except RmbError as error:
            if attempt.route is Route.DIRECT:
                raise
            if isinstance(error, NoAnswer):
                self.relays_failed(peer)
                raise
            try:
                response = await self._links.ask(peer, command, payload, max(1.0, until_s - self._clock()))
            except NoDirectLink:
                raise error from None
            self.relays_failed(peer)
            return response

    async def _measured(self, choice: PathChoice, attempt: Attempt, request: Awaitable[bytes]) -> bytes:
        try:
            async with asyncio.timeout(attempt.timeout_s):
                response = await request
        except BaseException:
            choice.abandon(attempt)
            raise
        choice.finish(attempt, len(response), self._clock())
        return response

    async def _keep_order(self, peer: int, state: _Peer, route: Route) -> None:
        """Keep ordered requests in order when they switch to the path `route`.

        Ping the peer on the old path, and wait for the response. Each path delivers in order, so the response proves
        that all earlier requests have arrived.
        """
        async with state.turn:
            if state.ordered_route is route.other and (route is Route.RELAY or self._relays_work(state)):
                await self._ping(peer, route.other)
            state.ordered_route = route

    def _relays_work(self, state: _Peer) -> bool:
        return self._has_relay() and self._clock() >= state.relays_again_s

    def _peer(self, peer: int) -> _Peer:
        """Return the path selection state of a peer with an open direct link.

        First update it with the link's round-trip time, and log any change of path.
        """
        if peer not in self._peers:
            self._peers = {one: state for one, state in self._peers.items() if self._links.is_open(one)}
            self._peers[peer] = _Peer()
        state = self._peers[peer]
        if (round_trip_ms := self._links.state(peer).round_trip_ms) is not None:
            state.choice.observe_rtt(Route.DIRECT, round_trip_ms / 1000, self._clock())
        route, reason = state.choice.in_use
        if state.logged != (route, reason):
            is_news = state.logged is None or state.logged[0] is not route
            level = logging.INFO if is_news else logging.DEBUG
            event(_LOG, level, "path in use", peer=peer_name(peer), path=route.value, reason=reason)
            state.logged = route, reason
        if not state.is_pinged and route is Route.RELAY:
            state.is_pinged = True
            self._tasks.create_task(self._measure_relays(peer, state.choice))
        return state

    async def _measure_relays(self, peer: int, choice: PathChoice) -> None:
        """Measure the round-trip time to `peer` through the relays, and record it in `choice`.

        The fastest of three pings counts, because a single ping may include a retransmission.
        """
        rtt_s = min([await self._ping(peer, Route.RELAY) for _ in range(3)])
        choice.observe_rtt(Route.RELAY, rtt_s, self._clock())

    async def _ping(self, peer: int, route: Route) -> float:
        started_s = self._clock()
        with suppress(RmbError):
            await self._ask[route](peer, self._ping_command, b"", PING_S)
        return self._clock() - started_s
