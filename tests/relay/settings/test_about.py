"""What a relay tells its guests about itself."""

from pathlib import Path

import pytest

from relay.limits.settings import LimitSettings
from relay.settings.about import about_relay
from relay.settings.config import RelayConfig
from relay.signin.invitations import RelayDescription

TLS = LimitSettings(tls_certificate=Path("c.pem"))


@pytest.mark.parametrize(
    ("config", "url"),
    [
        (RelayConfig(), "ws://localhost:8080"),
        (RelayConfig(domains=("Relay.example.org", "b.example.org")), "wss://relay.example.org"),
        (RelayConfig(domains=("192.0.2.1:8080",)), "ws://192.0.2.1:8080"),
        (RelayConfig(domains=("192.0.2.1:8080",), limits=TLS), "wss://192.0.2.1:8080"),
        (RelayConfig(limits=TLS), "wss://localhost:8080"),
    ],
    ids=["at-home", "web-server", "plain", "tls", "tls-at-home"],
)
def test_its_url(config: RelayConfig, url: str) -> None:
    """The first name, with TLS unless the relay itself answers there without."""
    about = about_relay(config, 8080, bytes(32))
    assert (about.url, about.at_home) == (url, not config.domains)


def test_its_registry() -> None:
    """Only one that guests have to name: the relay's own they find by themselves, and a file is not theirs."""
    chain = RelayConfig(substrate=("wss://a", "wss://b"), domains=("a",))
    assert about_relay(chain, 1, b"k") == RelayDescription("wss://a", "6b", ("wss://a", "wss://b"), "open", False)
    assert about_relay(RelayConfig(registry="https://r"), 1, b"").registry == ("https://r",)
    for registry in ("hosted", "none", "file:x.toml"):
        assert about_relay(RelayConfig(registry=registry), 1, b"").registry == ()
