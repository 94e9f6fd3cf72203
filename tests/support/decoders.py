"""The product's decoder of each protobuf message that other parties send, and a program that measures its memory.

`python -m tests.support.decoders TYPE FILE...` prints, for each file, the growth of the peak resident memory in bytes
and whether the decoder accepted the file. `tracemalloc` would not see the memory of the protobuf library.
"""

import os
import resource
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

from google.protobuf.message import DecodeError

from rmb_peer.bridges.core import compressed_pieces, object_requests, requests
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.direct.core import addresses, frames
from rmb_peer.durable import wire as durable
from rmb_peer.gossip import gateway_transport
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core import codec as gossip
from rmb_peer.gossip.core import publication
from rmb_peer.gossip.core.config import GATEWAY_MESSAGE_BYTES_MAX
from rmb_peer.protocol import envelope, large_envelope
from rmb_peer.protocol.challenge import challenge
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.link import link
from rmb_peer.protocol.link.outcomes import LinkBroken, Window
from rmb_peer.protocol.pb import link_pb2
from rmb_peer.px import codec as px
from rmb_peer.px.transport import handshake
from rmb_peer.streaming import wire as streams

AUTHOR = bytes.fromhex("3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29")
"""The public key of the signing key that consists of zeros."""

QUESTION = requests.MessagesRequest("net", AUTHOR, (">",), "S", packed=True, batch_signature=True)


def _envelope(data):
    large_envelope.for_routing(data)
    return challenge(envelope.parse_envelope(data))


def _frame(data):
    end = link.Link(Window(4096, 2**25), keeps_body=True)
    end.received(link_pb2.Frame(window={"messages": 4096, "size_bytes": 2**25}).SerializeToString())
    for number in range(link.RUNS_MAX):
        end.put(number, b"envelope")
    end.take_frame()
    return end.received(data)


def _bundle(data):
    bundles = SimpleNamespace(received=lambda *_: None)
    gateway_transport.GatewayCarrier(1, bundles, ClosedTopics, lambda *_: None, Counter()).arrived(2, data)
    return True


def _bytes_answer(data):
    plain = data if compressed_pieces.is_plain(data) else compressed_pieces.unpacked(data, 2**24)
    return object_requests.read_bytes_answer(plain)


DECODERS = {
    "rmb.Envelope": (_envelope, lambda: envelope._parse.__self__),
    "rmb.Frame": (_frame, lambda: link._parse_frame.__self__),
    "rmb.StreamFrame": (lambda data: streams.Wire(None).parse(data, "parts"), lambda: streams._FRAMES),
    "rmb.durable.Batch": (durable.parse_batch, lambda: durable._BATCHES),
    "rmb.durable.Ack": (lambda data: durable.parse_ack(data, durable.BATCH_MESSAGES_MAX), lambda: durable._ACKS),
    "rmb.MessagesQuestion": (requests.MessagesRequest.from_bytes, lambda: requests._QUESTIONS),
    "rmb.MessagesAnswer": (lambda data: requests.Reply.from_bytes(data).verified(QUESTION), lambda: requests._ANSWERS),
    "rmb.ObjectsAnswer": (object_requests.ObjectsReply.from_bytes, lambda: object_requests._OBJECTS_ANSWERS),
    "rmb.BytesQuestion": (object_requests.BytesQuestion.from_bytes, lambda: object_requests._BYTES_QUESTIONS),
    "rmb.BytesAnswer": (_bytes_answer, lambda: object_requests.BYTES_ANSWERS),
    "rmb.DirectAddress": (addresses.Address.from_bytes, lambda: addresses._ADDRESSES),
    "rmb.gossip.Bundle": (_bundle, lambda: gateway_transport._BUNDLES),
    "rmb.gossip.Message": (lambda data: gossip.decode(data, GATEWAY_MESSAGE_BYTES_MAX), lambda: gossip._MESSAGES),
    "rmb.gossip.Publication": (publication.decode_batch, lambda: publication._PUBLICATIONS),
    "rmb.px.Message": (lambda data: px.decode_message(memoryview(data)), lambda: px.MESSAGES),
    "rmb.px.Hello": (lambda data: handshake._HELLOS.parse(data), lambda: handshake._HELLOS),
}
"""By message type: its decoder, and a function that returns the decoder's `BoundedParser`."""

_REJECTIONS = (BadRecord, DecodeError, frames.BadFrame, InvalidPayloadData, LinkBroken, px.Malformed)


def accepts(kind, data):
    """Decode `data` as a message of the type `kind`, and return whether it was accepted."""
    try:
        return DECODERS[kind][0](data) is not None
    except _REJECTIONS:
        return False


def _peak_bytes():
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


def _measure(kind, file):
    data = Path(file).read_bytes()
    before = _peak_bytes()
    is_accepted = accepts(kind, data)
    print(_peak_bytes() - before, int(is_accepted), flush=True)


if __name__ == "__main__":
    for file in sys.argv[2:]:
        if os.fork() == 0:  # a process of its own has its own peak
            _measure(sys.argv[1], file)
            os._exit(0)
        os.wait()
