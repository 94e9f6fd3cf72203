"""Publications as bytes, and the names of topics."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.gossip.core.publication import NUMBER_MAX, Publication, Reference, decode, encode, topic_id
from rmb_peer.protocol.errors import BadRequest, InvalidPayloadData
from rmb_peer.protocol.names import TOPIC_BYTES_MAX

U64 = st.integers(0, 2**64 - 1)
REFERENCES = st.builds(Reference, st.binary(min_size=32, max_size=32), st.integers(0, 2**32 - 1))
PUBLICATIONS = st.builds(
    Publication,
    U64,
    st.integers(1, NUMBER_MAX),
    U64,
    st.none() | st.text(),
    st.binary(),
    st.none() | REFERENCES,
    U64,
    U64,
    U64,
)


@given(PUBLICATIONS)
def test_there_and_back(publication: Publication) -> None:
    """Every publication is read as it was written."""
    assert decode(encode(publication)) == publication


@given(st.binary(max_size=100))
def test_noise(content: bytes) -> None:
    """Whatever an author signs is a publication or refused."""
    with contextlib.suppress(InvalidPayloadData):
        assert decode(content).number >= 1


def test_names() -> None:
    """Different names are different topics; the longest one passes, one byte more does not."""
    assert topic_id("news") != topic_id("News")
    assert len(topic_id("ü" * (TOPIC_BYTES_MAX // 2))) == 32
    for wrong in ("", "ü" * (TOPIC_BYTES_MAX // 2 + 1), "a\nb", "\0"):
        with pytest.raises(BadRequest, match="name"):
            topic_id(wrong)
