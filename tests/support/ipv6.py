"""For tests of the IPv6 loopback address."""

import socket

import pytest


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="no IPv6 loopback address here")


@pytest.fixture
def hosts_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve `localhost` as a machine does whose /etc/hosts lacks ::1."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda host, *rest, **named: resolve({"localhost": "127.0.0.1"}.get(host, host), *rest, **named),
    )
