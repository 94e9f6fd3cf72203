"""Addresses: what is accepted."""

import pytest

from rmb_peer.runtime.network.address import address_text, parse_address


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("[::]:8080", ("::", 8080)),
        ("[::1]:0", ("::1", 0)),
        ("0.0.0.0:80", ("0.0.0.0", 80)),
        ("localhost:65535", ("localhost", 65535)),
        (":8080", ("", 8080)),
    ],
)
def test_addresses(text: str, address: tuple[str, int]) -> None:
    """Host and port, IPv6 in brackets."""
    assert parse_address(text) == address
    assert address_text(*address) == text


def test_a_star_is_every_address() -> None:
    """As web servers write it; it is no name to look up."""
    assert parse_address("*:8080") == ("::", 8080)


@pytest.mark.parametrize("text", ["", "8080", "host", "host:", "host:x", "host:65536", "::1:80", "host:-1", "host:٣"])
def test_no_addresses(text: str) -> None:
    """The text says what is expected."""
    with pytest.raises(ValueError, match=r"expected host:port or \[IPv6\]:port"):
        parse_address(text)
