"""Bundles over direct links to neighbors that offer them, and through relays while there is none."""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.quic import Socket
from rmb_peer.direct.twin_links import TwinLinks
from rmb_peer.endpoint.answers import UnknownCommand
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.envelopes import LIFETIME_S, Envelopes
from rmb_peer.gossip.large_data import COMMAND as DATA_COMMAND
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.protocol.errors import NotAllowed, RmbError
from rmb_peer.protocol.names import TOPIC_COMMAND
from rmb_peer.registry.cached import CachedRegistry

ADDRESS_COMMAND = "rmb.topic.direct"
"""Exchanges addresses. A rule for `rmb.topic*` covers it."""

PROBE_EVERY_S, PROBE_S = 2.0, 10.0
"""While bundles leave, a question shows this often that they arrive; how long its answer may take."""

UNPROVEN_MAX = 64
"""The last so many bundles are sent again when a link has died. They show the core what else is missing."""

_PROBE = bytes(1500)
"""More than a packet holds: some paths carry small ones only."""


class DirectRoute:
    """See `Route`. Nothing waits for a link: links are made beside the traffic."""

    def __init__(
        self,
        socket: Socket,
        endpoint: Endpoint,
        registry: CachedRegistry,
        relays: Envelopes,
        tasks: asyncio.TaskGroup,
        permits: Callable[[PeerId, str], bool],
        neighbors: Callable[[], Collection[PeerId]],
    ) -> None:
        """Set up, before the endpoint runs.

        Args:
            socket: where we dial and are dialled.
            endpoint: brings the addresses of others.
            registry: knows which keys speak for them.
            relays: the way without a link. What comes over links goes where its bundles go.
            tasks: owner of what is under way.
            permits: whether the operator lets a twin ask for a command.
            neighbors: in all topics; nobody else is told where we are.
        """
        self._relays, self._tasks, self._permits = relays, tasks, permits
        self._twin_links = TwinLinks(
            socket, endpoint, registry, tasks, ADDRESS_COMMAND, relays.ask, lambda twin: twin in neighbors()
        )
        self.links = self._twin_links.links
        self.links.told = self._told
        self._waiting: dict[PeerId, list[tuple[bytes, Callable[[], None]]]] = {}
        self._unproven: dict[PeerId, deque[bytes]] = {}
        """By peer that is being probed: the bundles that have left since the last probe began."""
        self._stopping = False

    async def run(self, large: LargeData) -> None:
        """Take what comes over links, until cancelled."""

        async def asked(peer: PeerId, command: str, payload: bytes) -> bytes:
            if not self._permits(peer, command):
                raise NotAllowed(peer, command)
            if command == DATA_COMMAND:
                return await large.serve(payload, peer)
            if command != TOPIC_COMMAND:
                raise UnknownCommand(command)
            return b""

        self.links.on_request(TOPIC_COMMAND, asked)
        await self._twin_links.run()

    def stop(self) -> None:
        """Send the rest through relays: a gateway that stops waits for those."""
        self._stopping = True

    def send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        """See `Route`."""
        if self._stopping or not self.links.is_open(peer):
            self._relays.send(peer, bundle, ended)
            return
        if peer not in self._waiting:
            self._tasks.create_task(self._write(peer))
        self._waiting.setdefault(peer, []).append((bundle, ended))
        if peer not in self._unproven:
            self._tasks.create_task(self._probe(peer))
        self._unproven.setdefault(peer, deque(maxlen=UNPROVEN_MAX)).append(bundle)

    async def ask(self, peer: PeerId, command: str, payload: bytes, timeout_s: float) -> bytes:
        """See `Route`."""
        if self.links.is_open(peer):
            with suppress(NoDirectLink):
                return await self.links.ask(peer, command, payload, timeout_s)
        return await self._relays.ask(peer, command, payload, timeout_s)

    def forget(self, peer: PeerId) -> None:
        """See `Route`."""
        self._relays.forget(peer)

    def look_after(self, offering: Iterable[PeerId]) -> None:
        """Make links to these neighbors."""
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
        """Close a link that carries nothing, and send through relays what went into it."""
        later = self._unproven[peer]
        while later:
            before = list(later)
            later.clear()
            if await self._carries(peer):
                await asyncio.sleep(PROBE_EVERY_S)
                continue
            for bundle in (*before, *later):
                self._relays.send(peer, bundle, lambda: None)
            later.clear()
        del self._unproven[peer]

    async def _carries(self, peer: PeerId) -> bool:
        try:
            return self.links.is_open(peer) and not await self.links.ask(peer, TOPIC_COMMAND, _PROBE, PROBE_S)
        except NoDirectLink:
            pass  # it has ended by itself
        except RmbError:
            self.links.close(peer)
        return False

    def _told(self, peer: PeerId, bundle: bytes) -> None:
        if not self._permits(peer, TOPIC_COMMAND):
            raise NotAllowed(peer, TOPIC_COMMAND)
        self._relays.arrived(peer, bundle)
