"""What nobody could verify waits an hour, not a week."""

import time

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.challenge import challenge
from rmb_peer.protocol.envelope import parse_envelope
from tests.support.hosted_registry import signer
from tests.support.relay import Directory, relay, request

WEEK_S = 7 * 24 * 3600


async def test_a_false_signature_waits_an_hour(tmp_path):
    """True ones stay, and all that the relay cannot judge."""
    ahead_s, directory = 0, Directory(1, 2, 9)
    directory.failing[2] = "the registry is away"
    sources = {"forged": 1, "true": 1, "later format": 1, "registry away": 2, "record lost": 3}
    async with relay(tmp_path, directory, now_s=lambda: time.time() + ahead_s) as bed:
        for uid, source in sources.items():
            envelope = request(source, 9, uid)
            envelope.expiration = WEEK_S
            signatures = {"true": signer("1").sign(challenge(envelope)), "later format": b"2" + bytes(64)}
            envelope.signature = signatures.get(uid, envelope.signature)
            await bed.app.mailboxes.append(Address(9), envelope.SerializeToString(), WEEK_S)
        for seconds, left in ((3000, list(sources)), (3601, list(sources)[1:])):
            ahead_s = seconds
            await bed.app._janitor.look_through(Address(9))
            assert [parse_envelope(data).uid for data in await bed.waiting("9")] == left
