"""A twin that speaks the topic protocol by hand, through a real relay, so that a test can send any message."""

import asyncio
from contextlib import asynccontextmanager

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.identity import signed_bytes
from rmb_peer.gossip.core.messages import Gossip, HistoryRequest, Join, Message, Ping, Pong, Stamp, Summary
from rmb_peer.gossip.core.publication import encode_batch
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.gossip_pb2 import Bundle
from rmb_peer.registry.opening import open_registry
from tests.support.endpoints import running_endpoint


class TopicPeer:
    """Talks to one gateway. Requests for large data wait for `responsive`, and are then served from `data`."""

    def __init__(self, gateway):
        self.gateway, self.endpoint = gateway, None
        self.data = {}
        self.responsive = asyncio.Event()
        self.responsive.set()
        self.largest_bytes = 0
        self.payloads = []

    @property
    def twin(self):
        return self.endpoint.who.twin_id

    def signed(self, topic, life, number, content):
        """A payload message with this twin as its author. `content` is bytes or a list of publications."""
        content = content if isinstance(content, bytes) else encode_batch(content)
        message = Gossip(Stamp(self.twin, life, number), content, 0)
        return message._replace(signature=self.endpoint.who.identity.signer.sign(signed_bytes(topic, message)))

    def send(self, topic, *bodies):
        self.send_frames([codec.encode(Message(topic, body)) for body in bodies])

    def send_frames(self, frames):
        envelope = Envelope(uid="topic", expiration=60, plain=Bundle(messages=frames).SerializeToString())
        envelope.request.command, envelope.destination.twin = "rmb.topic", self.gateway
        self.endpoint.send(Draft(envelope))

    async def join(self, topic):
        self.send(topic, Join())
        await self.flush()

    async def flush(self):
        """Wait until the gateway has read everything sent so far."""
        await self.request("rmb.version")

    async def request(self, command, payload=b""):
        """The response's payload, or its error code."""
        try:
            return (await self.endpoint.ask(self.gateway, command, payload, timeout_s=60)).payload
        except RmbError as error:
            return error.code

    def on_bundle(self, arrival):
        arrival.settle()
        for frame in Bundle.FromString(arrival.payload).messages:
            self.largest_bytes = max(self.largest_bytes, len(frame))
            topic, body = codec.decode(frame, len(frame))
            if type(body) is Ping:
                self.send(topic, Pong(body.nonce))
            elif type(body) is HistoryRequest:
                self.send(topic, Summary(()))
            elif type(body) is Gossip:
                self.payloads.append((topic, body))

    async def on_data(self, arrival):
        arrival.settle()
        await self.responsive.wait()
        if arrival.payload not in self.data:
            raise ErrorAnswer(404, "not here")
        return self.data[arrival.payload]


@asynccontextmanager
async def topic_peer(relay_url, gateway):
    """A new twin that is connected to the relay."""
    registry, peer = open_registry("relay:", relays=[relay_url]), TopicPeer(gateway)
    handlers = {"rmb.topic": peer.on_bundle, "rmb.topic.data": peer.on_data}
    try:
        async with running_endpoint(registry, relay_url, **handlers) as peer.endpoint:
            yield peer
            peer.responsive.set()
    finally:
        await registry.close()
