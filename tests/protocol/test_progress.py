"""The tokens with which relays witness a site's progress."""

import hashlib

from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.protocol.progress import PREFIX, signed, token_in, verified

KEY = bytes(range(32))
NUMBERS = st.integers(0, 2**48 - 1)


def test_a_pong_has_the_documented_bytes():
    number = b"\x01\x02\x03\x04\x05\x06"
    signature = hashlib.blake2b(number, key=KEY, digest_size=10, person=b"rmb progress").digest()
    assert PREFIX + signed(0x010203040506, KEY) == b"progress " + number + signature


def test_only_a_short_pong_with_the_prefix_has_a_token():
    pongs = b"progress ", b"progress " + b"x" * 64, b"progress " + b"x" * 65, b"progress", b"\x01"
    assert list(map(token_in, pongs)) == [b"", b"x" * 64, None, None, None]


@given(NUMBERS, NUMBERS, st.binary(max_size=64))
def test_a_relay_cannot_make_or_raise_a_token(number, other, noise):
    token = signed(number, KEY)
    assert verified(token, KEY) == number
    assert verified(other.to_bytes(6) + token[6:], KEY) == (number if other == number else 0)
    assert verified(token, b"another site") == verified(noise, KEY) == 0
