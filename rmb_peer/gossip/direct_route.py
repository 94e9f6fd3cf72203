"""Transport for batches of gossip messages (bundles) over direct links to neighbors, with relays as the fallback."""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

from rmb_peer.direct.core.path_choice import Route
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.paths import Paths
from rmb_peer.direct.quic import Socket
from rmb_peer.direct.twin_links import TwinLinks
from rmb_peer.endpoint.answers import UnknownCommand
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.envelopes import LIFETIME_S, RelayRoute
from rmb_peer.gossip.large_data import COMMAND as DATA_COMMAND
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.protocol.errors import NotAllowed, RmbError
from rmb_peer.protocol.names import TOPIC_COMMAND
from rmb_peer.registry.cached import CachedRegistry

ADDRESS_COMMAND = "rmb.topic.direct"
"""Command with which neighbors exchange direct-link addresses. An access rule for `rmb.topic*` covers it."""

PROBE_EVERY_S = 2.0
PROBE_S = 10.0
"""Seconds between health probes of a direct link on which gossip is being sent, and the timeout of a probe."""

UNPROVEN_MAX = 64
"""Maximum number of recent batches of gossip messages that are resent through relays when a direct link fails.

From these batches the receiver can detect any earlier losses and fetch the missing messages.
"""

_PROBE = bytes(1500)
"""Payload of the request that checks whether a direct link still works.

It is larger than one packet, to detect network paths that carry only small packets.
"""


class DirectRoute:
    """A transport for gossip that uses direct QUIC connections (links) to peers, or relays where those may be faster.

    Links are opened in the background, so traffic never waits for a link.
    """

    def __init__(
        self,
        socket: Socket,
        endpoint: Endpoint,
        registry: CachedRegistry,
        relays: RelayRoute,
        tasks: asyncio.TaskGroup,
        permits: Callable[[PeerId, str], bool],
        neighbors: Callable[[], Collection[PeerId]],
    ) -> None:
        """Create the route. Call this before the endpoint runs.

        Args:
            socket: makes and accepts direct connections.
            endpoint: receives the addresses of other gateways.
            registry: provides their signing keys.
            relays: the fallback route. Its `arrived` callback also gets the bundles from direct links.
            tasks: owns the background tasks.
            permits: returns whether the access rules allow a twin to call a command.
            neighbors: returns the neighbors in all topics; only they are given our address.
        """
        self._relays = relays
        self._tasks = tasks
        self._permits = permits
        self._twin_links = TwinLinks(
            socket, endpoint, registry, tasks, ADDRESS_COMMAND, relays.ask, lambda twin: twin in neighbors()
        )
        self.links = self._twin_links.links
        self._paths = Paths(self.links, relays.ask, endpoint.pool.anyone_connected.is_set, "rmb.version", tasks)
        self.links.told = self._on_bundle
        self._waiting: dict[PeerId, list[tuple[bytes, Callable[[], None]]]] = {}
        self._unconfirmed: dict[PeerId, deque[bytes]] = {}
        """For each peer, the batches of gossip messages sent over its direct link since the last health probe started.

        They are resent through relays if the probe fails.
        """
        self._stopping = False

    async def run(self, large: LargeData) -> None:
        """Accept gossip and requests over direct links (QUIC, without a relay) until cancelled.

        `large` answers peers' requests for published payloads that are too large for a gossip message.
        """

        async def handle_request(peer: PeerId, command: str, payload: bytes) -> bytes:
            if not self._permits(peer, command):
                raise NotAllowed(peer, command)
            if command == DATA_COMMAND:
                return await large.serve(payload, peer)
            if command != TOPIC_COMMAND:
                raise UnknownCommand(command)
            return b""

        def on_relay_failure(peer: PeerId) -> None:
            if self.links.is_open(peer):
                self._paths.relays_failed(peer)
            else:
                lost(peer)

        lost, self._relays.lost = self._relays.lost, on_relay_failure
        self.links.on_request(TOPIC_COMMAND, handle_request)
        await self._twin_links.run()

    def close_links(self, is_unwanted: Callable[[PeerId], bool]) -> None:
        """Close the direct links to the peers for which `is_unwanted` is true."""
        self._twin_links.close_if(is_unwanted)

    def stop(self) -> None:
        """Prepare for shutdown: send all further gossip through relays instead of direct links.

        A graceful shutdown waits only for messages that are sent through relays.
        """
        self._stopping = True

    def carriers(self, peers: Iterable[PeerId]) -> list[dict[str, PeerId | str]]:
        """Return status entries that say which path carries the gossip for each of `peers`, and why."""
        in_use = {peer: self._paths.in_use(peer) for peer in peers}
        return [{"twin": peer, "carrier": route, "carrier_reason": reason} for peer, (route, reason) in in_use.items()]

    def send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        """Send a batch of gossip messages over the direct link to `peer` if that is in use, otherwise through relays.

        `ended` is called when the send has finished.
        """
        if self._stopping or self._paths.in_use(peer)[0] is Route.RELAY:
            self._relays.send(peer, bundle, ended)
            return
        if peer not in self._waiting:
            self._tasks.create_task(self._write(peer))
        self._waiting.setdefault(peer, []).append((bundle, ended))
        if peer not in self._unconfirmed:
            self._tasks.create_task(self._probe(peer))
        self._unconfirmed.setdefault(peer, deque(maxlen=UNPROVEN_MAX)).append(bundle)

    async def ask(self, peer: PeerId, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to `peer` and return the response payload.

        Use the direct link if it is open and not slower, otherwise relays. The request must be safe to repeat.
        """
        if self.links.is_open(peer):
            with suppress(NoDirectLink):
                return await self._paths.ask(peer, command, payload, timeout_s, is_ordered=False)
        return await self._relays.ask(peer, command, payload, timeout_s)

    def forget(self, peer: PeerId) -> None:
        """Release the state that the fallback route through relays keeps for an idle `peer`.

        That route then stops listening for error responses to the gossip sent to the peer. This is called when no
        gossip has been sent to the peer for a while.
        """
        self._relays.forget(peer)

    def look_after(self, offering: Iterable[PeerId]) -> None:
        """Start opening direct (relay-free) connections to `offering`, the neighbors that support them."""
        for peer in offering:
            self.links.reach(peer)

    async def _write(self, peer: PeerId) -> None:
        while waiting := self._waiting[peer]:
            self._waiting[peer] = []
            try:
                async with asyncio.timeout(LIFETIME_S):
                    await self.links.tell(peer, [bundle for bundle, _ in waiting])
            except (NoDirectLink, TimeoutError):
                self.links.close(peer)
            for _, ended in waiting:
                ended()
        del self._waiting[peer]

    async def _probe(self, peer: PeerId) -> None:
        """Send test requests over the direct link to `peer` while gossip uses it; if a test fails, resend the recent
        gossip through relays.
        """
        later = self._unconfirmed[peer]
        while later:
            before = list(later)
            later.clear()
            if await self._is_healthy(peer):
                await asyncio.sleep(PROBE_EVERY_S)
                continue
            for bundle in (*before, *later):
                self._relays.send(peer, bundle, lambda: None)
            later.clear()
        del self._unconfirmed[peer]

    async def _is_healthy(self, peer: PeerId) -> bool:
        try:
            return self.links.is_open(peer) and not await self.links.ask(peer, TOPIC_COMMAND, _PROBE, PROBE_S)
        except NoDirectLink:
            pass  # the link is already closed
        except RmbError:
            self.links.close(peer)
        return False

    def _on_bundle(self, peer: PeerId, bundle: bytes) -> None:
        if not self._permits(peer, TOPIC_COMMAND):
            raise NotAllowed(peer, TOPIC_COMMAND)
        self._relays.arrived(peer, bundle)
