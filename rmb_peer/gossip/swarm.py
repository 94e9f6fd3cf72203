"""Drives the core: gives it the time, its timers and the messages of others, and carries out what it wants."""

import asyncio
from collections import deque
from typing import Protocol

from rmb_peer.gossip.core.config import RepairConfig
from rmb_peer.gossip.core.events import (
    Broadcast,
    Command,
    DisconnectPeer,
    Emit,
    Event,
    JoinTopic,
    NeighborUp,
    Output,
    PeerDataLearned,
    PeerDisconnected,
    QuitTopic,
    Received,
    Send,
    SetTimer,
    TimerFired,
    TopicEvent,
    UpdatePeerData,
)
from rmb_peer.gossip.core.messages import Message, PeerId, Stamp, TopicId
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.runtime.logs import get_logger

HISTORY_MAX = RepairConfig().history_max

_LOG = get_logger("topics")


class Carrier(Protocol):
    """A way to other peers."""

    def send(self, peer: PeerId, message: Message) -> None:
        """Send a message; a failure is told by `Swarm.lost`. It never waits."""
        ...

    def leave(self, peer: PeerId) -> None:
        """No topic needs this peer any more. What was sent still leaves."""
        ...

    def learn(self, peer: PeerId, data: bytes) -> None:
        """Somebody says where a peer can be reached."""
        ...


class Listener(Protocol):
    """Hears what happens in topics."""

    def happened(self, topic: TopicId, event: TopicEvent) -> None:
        """Something happened. It never waits."""
        ...


class Swarm:
    """One node, with a clock and a way to others. Events that come while another one is handled wait for their turn.

    Attributes:
        errors: messages, timers and outputs whose handling raised an exception. Each affects only itself.
    """

    def __init__(
        self,
        node: GossipNode,
        carrier: Carrier,
        listener: Listener,
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        """Begin without topics. `loop` has the clock and the timers; by default the running one."""
        self.node = node
        self.errors = 0
        self._carrier = carrier
        self._listener = listener
        self._waiting: deque[Event] = deque()
        self._met: set[TopicId] = set()
        """Topics in which we have had a neighbor."""
        self._busy = False
        self._closed = False
        self._now_s = 0.0
        self._loop = loop or asyncio.get_running_loop()

    def join(self, topic: TopicId, peers: tuple[PeerId, ...], resume: tuple[Stamp, ...] | None = None) -> None:
        """Take part in a topic, or try more peers for it; see `JoinTopic`.

        Messages of one author come in order. The first neighbor is asked for the latest ones: some may have been sent
        while we looked for it.
        """
        history = 0 if topic in self._met else HISTORY_MAX
        self._feed(Command(topic, JoinTopic(peers, ordered=True, history=history, resume=resume)))

    def broadcast(self, topic: TopicId, content: bytes) -> None:
        """Send to everybody else in a topic that we take part in.

        Raises:
            MessageTooLarge: nothing was sent.
        """
        self._feed(Command(topic, Broadcast(content)))

    def quit(self, topic: TopicId) -> None:
        """Leave a topic."""
        self._met.discard(topic)
        self._feed(Command(topic, QuitTopic()))

    def reachable_at(self, data: bytes) -> None:
        """Tell others how we can be reached.

        Raises:
            MessageTooLarge: it does not fit into messages.
        """
        self._feed(UpdatePeerData(data))

    def received(self, peer: PeerId, message: Message) -> None:
        """A message came; it is certain that it is from this peer."""
        self._feed(Received(peer, message))

    def lost(self, peer: PeerId) -> None:
        """A peer cannot be reached."""
        self._feed(PeerDisconnected(peer))

    def close(self) -> None:
        """Say goodbye in all topics; timers do nothing from now on."""
        for topic in self.node.topics():
            self.quit(topic)
        self._closed = True

    def _fired(self, due_s: float, timer: TimerFired) -> None:
        """The time of a timer has come. An event loop may be up to a millisecond early, and the core takes such a timer
        for one that is out of date."""
        self._now_s = max(self._now_s, due_s)
        self._feed(timer)

    def _feed(self, event: Event) -> None:
        if self._closed:
            return
        if self._busy:
            self._waiting.append(event)
            return
        self._busy = True
        try:
            self._handle(event)
            while self._waiting:
                self._handle(self._waiting.popleft())
        finally:
            self._busy = False

    def _handle(self, event: Event) -> None:
        self._now_s = now_s = max(self._now_s, self._loop.time())
        try:
            outputs = self.node.handle(event, now_s)
        except Exception as error:
            if isinstance(event, Command | UpdatePeerData):
                raise  # the caller's own mistake
            self._failed(error)
            return
        for output in outputs:
            try:
                self._carry_out(output, now_s)
            except Exception as error:  # noqa: BLE001 - the other outputs, such as timers, must not be lost
                self._failed(error)

    def _failed(self, error: Exception) -> None:
        """Count an internal error. It is logged ever more rarely, because a peer may be able to repeat it."""
        self.errors += 1
        if self.errors.bit_count() == 1:
            _LOG.error("a topic event could not be handled", exc_info=error, extra={"fields": {"errors": self.errors}})

    def _carry_out(self, output: Output, now_s: float) -> None:
        if type(output) is Send:
            self._carrier.send(output.to, output.message)
        elif type(output) is SetTimer:
            self._loop.call_later(output.after_s, self._fired, now_s + output.after_s, TimerFired(output.timer))
        elif type(output) is Emit:
            if type(output.event) is NeighborUp:
                self._met.add(output.topic)
            self._listener.happened(output.topic, output.event)
        elif type(output) is DisconnectPeer:
            self._carrier.leave(output.peer)
        elif type(output) is PeerDataLearned:
            self._carrier.learn(output.peer, output.data)
