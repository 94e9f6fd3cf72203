"""The outer fields are put together by hand; a receiver authenticates them as protobuf writes them."""

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.sealed.epochs import ReceivingEpoch, SendingEpoch
from rmb_peer.protocol.sealed.messages import open_box, seal_message


@given(
    uid=st.sampled_from(["", "u", "ü" * 64, "x" * 20_000]),
    kind=st.sampled_from(["request", "response", "error"]),
    tags=st.sampled_from([None, "", "a,fail-fast"]),
    times=st.tuples(st.integers(0, 2**63), st.integers(0, 2**63)),
    nonce=st.binary(min_size=12, max_size=12),
)
def test_they_are_the_bytes_of_the_library(uid, kind, tags, times, nonce):
    cipher = AESGCM(bytes(32))
    common = Envelope(epoch=b"epoch", source={"twin": 1}, destination={"twin": 2, "connection": ""})
    envelope = Envelope(uid=uid, tags=tags, timestamp=times[0], expiration=times[1], **{kind: {}})
    data = seal_message(envelope, b"hi", SendingEpoch(b"", 0, cipher, common.SerializeToString()), nonce, b"")
    came = Envelope.FromString(data)
    assert came.SerializeToString() == data
    assert (came.uid, came.WhichOneof("message"), came.timestamp, came.expiration) == (uid, kind, *times)
    assert open_box(came, kind, ReceivingEpoch(None, None, None, times[0], cipher)).payload == b"hi"
