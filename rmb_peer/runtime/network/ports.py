"""Choice of unused loopback ports, for servers that cannot be told to bind port 0."""

import secrets
import socket
from collections import deque

PORTS = range(20_000, 30_000)
"""The ports from which `free_port` chooses. Systems take the ports of outgoing connections from a higher range."""

_ATTEMPTS_MAX = 100
_recent: deque[int] = deque(maxlen=1000)  # their servers may not have started yet


def free_port() -> int:
    """Return an unused loopback port. It is random, because the port of a site that is not running looks unused too.

    Raises:
        OSError: no port is free.
    """
    for _ in range(_ATTEMPTS_MAX):
        if (port := secrets.choice(PORTS)) not in _recent and is_free(port):
            _recent.append(port)
            return port
    raise OSError(None, "no loopback port is free")


def is_free(port: int) -> bool:
    """Return whether a server could bind this loopback TCP port now."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
