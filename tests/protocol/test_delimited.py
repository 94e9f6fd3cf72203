"""Fields with their lengths."""

from rmb_peer.protocol.delimited import delimited


def test_bytes_texts_and_numbers() -> None:
    assert delimited(b"\xff", "ä", 42, b"") == b"\0\0\0\1\xff\0\0\0\2\xc3\xa4\0\0\0\x0242\0\0\0\0"
