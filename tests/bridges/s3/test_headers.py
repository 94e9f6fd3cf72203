"""Comparison of an object's metadata with what its publisher has announced."""

import pytest

from rmb_peer.bridges.s3.headers import has_headers, lacks_headers


@pytest.mark.parametrize(
    ("stored", "announced", "is_same"),
    [
        ("", "aws-chunked", True),
        ("aws-chunked", "aws-chunked", True),
        ("gzip", "gzip,aws-chunked", True),
        ("gzip,br", "aws-chunked, gzip, br", True),
        ("", "gzip,aws-chunked", False),
    ],
)
def test_the_transfer_encoding_of_an_upload_is_no_difference(stored, announced, is_same):
    headers = [(("content-encoding", value),) if value else () for value in (stored, announced)]
    assert has_headers(*headers, tags=False) == is_same
    assert lacks_headers(*headers, tags=False) != is_same
