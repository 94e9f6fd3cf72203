"""Which proxy leads to a relay."""

import pytest

from rmb_peer.runtime.network.proxies import Proxy, ProxyFailed, proxy_for
from tests.support.forward_proxy import forget_proxies


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    forget_proxies(monkeypatch)


def test_which_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    """As for websites; `no_proxy` names those without one, and what runs here needs none."""
    assert proxy_for("relay.test", 80, secure=False) is None
    monkeypatch.setenv("http_proxy", "http://plain")
    monkeypatch.setenv("no_proxy", "near.test")
    assert proxy_for("relay.test", 80, secure=False) == Proxy("http", "plain", 80)
    assert proxy_for("relay.test", 443, secure=True) is None
    monkeypatch.setenv("https_proxy", "http://secure:3128")
    assert proxy_for("relay.test", 443, secure=True) == Proxy("http", "secure", 3128)
    for host in ("near.test", "localhost", "127.0.0.1", "::1"):
        assert proxy_for(host, 443, secure=True) is None


def test_socks_comes_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """It carries any protocol."""
    monkeypatch.setenv("http_proxy", "http://plain")
    monkeypatch.setenv("socks_proxy", "socks5h://door")
    assert proxy_for("relay.test", 80, secure=False) == Proxy("socks5h", "door", 1080)


@pytest.mark.parametrize(
    ("url", "proxy"),
    [
        ("proxy.corp:3128", Proxy("http", "proxy.corp", 3128)),
        ("http://me:p%40ss@[::1]:81/", Proxy("http", "::1", 81, "me", "p@ss")),
        ("https://proxy.corp", Proxy("https", "proxy.corp", 443)),
        ("socks://door:9050/", Proxy("socks5", "door", 9050)),
        ("SOCKS5://me@door", Proxy("socks5", "door", 1080, "me", "")),
    ],
)
def test_forms(url: str, proxy: Proxy) -> None:
    """As other programs read them, also without a scheme."""
    assert Proxy.parse(url) == Proxy.parse(proxy.url) == proxy
    assert "ss" not in repr(proxy)


def test_for_http_clients() -> None:
    """The login is a header, so that the URL may be shown."""
    proxy = Proxy("http", "::1", 81, "me", "p@ss")
    assert (proxy.address, proxy.login) == ("http://[::1]:81", "Basic bWU6cEBzcw==")
    assert Proxy("https", "proxy.corp", 443).login is None


def test_kinds_of_socks() -> None:
    """Which version, and who looks the name up."""
    kinds = {scheme: Proxy(scheme, "door", 1) for scheme in ("socks4", "socks4a", "socks5", "socks5h", "http")}
    assert {scheme: proxy.socks_version for scheme, proxy in kinds.items() if proxy.is_socks} == {
        "socks4": 4,
        "socks4a": 4,
        "socks5": 5,
        "socks5h": 5,
    }
    assert [scheme for scheme, proxy in kinds.items() if proxy.resolves_names] == ["socks4a", "socks5h"]


@pytest.mark.parametrize("url", ["ftp://me:word@127.0.0.1:1", "http://", "http://me:word@h:99999", "http://[word"])
def test_no_proxy_at_all(url: str) -> None:
    """The text says what is expected, and shows no password."""
    with pytest.raises(ProxyFailed, match="http://HOST:PORT") as refused:
        Proxy.parse(url)
    assert "word" not in str(refused.value)
