"""What sealing and opening cost in both formats, from an envelope to bytes and back."""

import os
import time
from functools import partial

from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.endpoint.workers.jobs import open_here, seal_here
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.sealed.messages import BOXED_BYTES_MAX, open_box, payload_of, seal_body, seal_message
from rmb_peer.protocol.twin import Twin
from tests.benchmarks.parts.part import Part
from tests.benchmarks.rounds import Case
from tests.support.gateways import new_identity

MESSAGES = 300


async def start(stack, folder, settings):
    """Nothing has to be started."""
    return [
        Case("sealing", "100 B", partial(_run, 100)),
        Case("sealing", "100 B, first of an epoch", partial(_run, 100, first=True)),
        Case("sealing", "64 KiB", partial(_run, 65536)),
        Case("sealing", "64 KiB, each of 100 receivers", partial(_run, 65536, receivers=100)),
    ]


async def _run(size_bytes, receivers=1, first=False):
    who, now_s, payload = LocalTwin(1, new_identity("sr25519")), int(time.time()), os.urandom(size_bytes)
    identity, ring = who.identity, who.new_keyring()
    ring.renew(now_s)
    twin = Twin(1, identity.account, frozenset(), identity.public_key, prekey=ring.own.signed)

    def seal_1(envelopes):
        return [seal_here(identity, envelope, twin.public_key, now_s) for envelope in envelopes]

    def open_1(data):
        return open_here(identity, parse_envelope(data), twin.account, twin.public_key)

    def seal_2(envelopes):
        body = envelopes[0].plain
        if size_bytes > BOXED_BYTES_MAX:
            body = seal_body(body, os.urandom(32), shared=receivers > 1)
        for envelope in envelopes:
            contact = ring.contact(who.address, twin, now_s)
            if first:
                contact.epoch = None
            yield seal_message(envelope, body, ring.epoch_for(contact, now_s), os.urandom(12), b"")

    def open_2(data):
        envelope = parse_envelope(data)
        body = envelope.cipher
        return payload_of(open_box(envelope, "request", ring.accept(envelope.epoch, who.address, twin, now_s)), body)

    figures = {}
    fields = {"uid": "u" * 36, "timestamp": now_s, "expiration": 60, "request": {"command": "echo"}, "plain": payload}
    for number, seal, open_one in ((1, seal_1, open_1), (2, seal_2, open_2)):
        seal_s = open_s = 0.0
        for warm in range(1 + MESSAGES // receivers):
            envelopes = [Envelope(**fields) for _ in range(receivers)]
            began_s = time.thread_time()
            sealed = list(seal(envelopes))
            between_s = time.thread_time()
            assert all(open_one(data) == payload for data in sealed)
            if warm:
                seal_s, open_s = seal_s + between_s - began_s, open_s + time.thread_time() - between_s
        figures |= {f"seal_{number}_us": 1e6 * seal_s / MESSAGES, f"open_{number}_us": 1e6 * open_s / MESSAGES}
    return figures


PART = Part("sealing", "sealing and opening in formats 1 and 2", [start], lambda settings: 0.7 * settings.rounds)
