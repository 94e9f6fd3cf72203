"""The payloads with which a site follows the directory's channels."""

import pytest

from rmb_peer.protocol.directory.announcements import encode_digest, encode_follow, read_digest, read_follow
from rmb_peer.protocol.directory.entry import DIGEST_MODULUS


def test_the_payloads_are_as_documented():
    assert (encode_follow("all"), encode_digest("@shops", 7)) == (b"follow all", b"digest @shops 7")


def test_the_response_to_the_longest_request_fits_in_a_pong():
    channel = read_follow(encode_follow("x" * 100))
    assert len(payload := encode_digest(channel, DIGEST_MODULUS - 1)) <= 125
    assert read_digest(payload) == ("x" * 100, DIGEST_MODULUS - 1)


@pytest.mark.parametrize("payload", [b"", b"\1", b"follow \xff", b"follow " + b"x" * 101, b"digest all -1"])
def test_other_pongs_mean_nothing(payload):
    assert (read_follow(payload), read_digest(payload)) == (None, None)
