"""Relays as people write them: names and URLs."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.relay_values import relay_name, relay_url


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("Relay.Example.org", "relay.example.org"),
        ("https://relay.example.org/", "relay.example.org"),
        ("wss://relay.example.org:443", "relay.example.org"),
        ("http://relay.example.org:8080", "relay.example.org:8080"),
        ("'localhost:80'", "localhost:80"),
    ],
)
def test_names_of_relays(text: str, name: str) -> None:
    """Also from a URL."""
    assert relay_name(text) == name


@pytest.mark.parametrize("text", ["https://a.example.org/rmb", "https://u:p@a.example.org", "ftp://a", "a b", ""])
def test_no_names_of_relays(text: str) -> None:
    """A path or a password would be lost."""
    with pytest.raises(BadRequest, match="is not a relay"):
        relay_name(text)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("ws://localhost:8080", "ws://localhost:8080"),
        ("https://relay.example.org", "wss://relay.example.org"),
        ('"relay.example.org"', "wss://relay.example.org"),
        ("relay.example.org:443", "wss://relay.example.org:443"),
        ("relay.example.org:8080", "relay.example.org:8080"),
        ("http://relay.example.org", "http://relay.example.org"),
        ("localhost", "localhost"),
        ("10.0.0.5", "10.0.0.5"),
    ],
)
def test_urls_of_relays(text: str, url: str) -> None:
    """Where TLS or not cannot be told, the text stays, and is refused later."""
    assert relay_url(text) == url


@given(st.text())
def test_noise(text: str) -> None:
    """Any text is a relay or a BadRequest."""
    with suppress(BadRequest):
        assert relay_name(relay_name(text)) == relay_name(text)
    assert relay_url(relay_url(text)) == relay_url(text)


@pytest.mark.parametrize("other", ["ws://r.example/", "ws://R.Example", "ws://r.example:80", "WS://r.example"])
def test_another_spelling_of_a_relay_is_used_once(other):
    assert config_of([("flags", {"relay": ["ws://r.example", other]})]).relay == ("ws://r.example",)


def test_other_ports_and_paths_are_other_relays():
    urls = ("ws://r.example", "ws://r.example:81", "ws://r.example/second")
    assert config_of([("flags", {"relay": urls})]).relay == urls
