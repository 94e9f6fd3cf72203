"""Bundles over direct links to neighbors that offer them, and through relays while there is none."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

from rmb_peer.direct.errors import NoAnswerInTime, NoDirectLink
from rmb_peer.direct.links import Links
from rmb_peer.direct.quic import Socket
from rmb_peer.direct.twins import Twins
from rmb_peer.endpoint.answers import Answer, ErrorAnswer, UnknownCommand
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.envelopes import LIFETIME_S, Envelopes
from rmb_peer.gossip.large_data import COMMAND as DATA_COMMAND
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.protocol.errors import NotAllowed, RmbError
from rmb_peer.protocol.names import TOPIC_COMMAND

ADDRESS_COMMAND = "rmb.topic.direct"
"""Exchanges addresses. A rule for `rmb.topic*` covers it."""


class DirectRoute:
    """See `Route`. Nothing waits for a link: links are made beside the traffic."""

    def __init__(
        self,
        socket: Socket,
        endpoint: Endpoint,
        relays: Envelopes,
        tasks: asyncio.TaskGroup,
        permits: Callable[[PeerId, str], bool],
        neighbors: Callable[[], Collection[PeerId]],
    ) -> None:
        """Set up, before the endpoint runs.

        Args:
            socket: where we dial and are dialled.
            endpoint: brings the addresses of others.
            relays: the way without a link. What comes over links goes where its bundles go.
            tasks: owner of what is under way.
            permits: whether the operator lets a twin ask for a command.
            neighbors: in all topics; nobody else is told where we are.
        """
        self._relays, self._tasks, self._permits = relays, tasks, permits
        self._twins = Twins(
            endpoint.who.twin_id,
            socket.address,
            socket.relays,
            lambda twin, _, address, timeout_s: relays.ask(twin, ADDRESS_COMMAND, address, timeout_s),
            lambda twin: twin in neighbors(),
        )
        self.links = Links(socket, self._twins, tasks)
        self._stopping = False
        endpoint.on_request(ADDRESS_COMMAND, self._told_address)

    async def run(self, large: LargeData) -> None:
        """Take what comes over links, until cancelled."""

        async def asked(peer: PeerId, command: str, payload: bytes) -> bytes:
            if not self._permits(peer, command):
                raise NotAllowed(peer, command)
            if command == DATA_COMMAND:
                return await large.serve(payload)
            if command != TOPIC_COMMAND:
                raise UnknownCommand(command)
            self._relays.arrived(peer, payload)
            return b""

        self.links.on_request(TOPIC_COMMAND, asked)
        await self.links.run()

    def stop(self) -> None:
        """Send the rest through relays: a gateway that stops waits for those."""
        self._stopping = True

    def send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        """See `Route`."""
        if self.links.is_open(peer) and not self._stopping:
            self._tasks.create_task(self._send(peer, bundle, ended))
        else:
            self._relays.send(peer, bundle, ended)

    async def ask(self, peer: PeerId, command: str, payload: bytes, timeout_s: float) -> bytes:
        """See `Route`."""
        if self.links.is_open(peer):
            with suppress(NoDirectLink):
                return await self.links.ask(peer, command, payload, timeout_s)
        return await self._relays.ask(peer, command, payload, timeout_s)

    def forget(self, peer: PeerId) -> None:
        """See `Route`."""
        self._relays.forget(peer)

    def distrust(self, peer: PeerId) -> None:
        """End the link to a twin; the next one begins with its word through relays."""
        self._twins.forget(peer)
        self.links.close(peer)

    async def _send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        try:
            await self.links.ask(peer, TOPIC_COMMAND, bundle, LIFETIME_S)
        except ErrorAnswer:
            self._relays.lost(peer)
        except RmbError as error:
            if isinstance(error, NoAnswerInTime):  # a path that carries small packets only
                self.links.close(peer)
            self._relays.send(peer, bundle, ended)  # if it has arrived after all, it is a repeat
            return
        ended()

    async def _told_address(self, arrival: Arrival) -> Answer:
        peer = arrival.source.twin
        known = self._twins.key_of(peer)
        address, answer = self._twins.told(peer, arrival.payload)
        if known != address.key:
            self.links.close(peer)  # it was started anew
        if address.call_back:
            self.links.reach(peer, address)
        return Answer(answer)
