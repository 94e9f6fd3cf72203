"""Chooses the Redis and the status page address of a new site, so that several sites can share a machine."""

import secrets
import socket
from collections.abc import Collection

REDIS_PORT = 6379
"""Redis's default port. If it is in use on localhost, `join` assumes that a Redis server runs there."""

PORTS = range(20_000, 30_000)
"""The ports from which `free_port` chooses. Systems take the ports of outgoing connections from a higher range."""

_ATTEMPTS_MAX = 100


def free_port() -> int:
    """Return an unused loopback port. It is random, because the port of a site that is not running looks unused too.

    Raises:
        OSError: no port is free.
    """
    for _ in range(_ATTEMPTS_MAX):
        if _is_free(port := secrets.choice(PORTS)):
            return port
    raise OSError(None, "no loopback port is free")


def choose_redis(used: Collection[str]) -> str:
    """Return the `redis` setting for a new site: the default port if no other site has it, else a server of its own.

    `used` holds the `redis` settings of other sites, which may not be running.
    """
    from rmb_peer.commands.diagnostics.store import gateway_runs

    local = f"redis://localhost:{REDIS_PORT}"
    if {"embedded", f"embedded:{REDIS_PORT}", local}.isdisjoint(used):
        if _is_free(REDIS_PORT):
            return "embedded"
        if not gateway_runs(local):
            return local
    return f"embedded:{free_port()}"


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
