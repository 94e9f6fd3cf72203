"""Chooses the Redis and the status page address of a new site, so that several sites can share a machine."""

from collections.abc import Collection

from rmb_peer.runtime.network.ports import PORTS as PORTS
from rmb_peer.runtime.network.ports import free_port as free_port
from rmb_peer.runtime.network.ports import is_free

REDIS_PORT = 6379
"""Redis's default port. If it is in use on localhost, `join` assumes that a Redis server runs there."""


def choose_redis(used: Collection[str], *, is_new_key: bool = False) -> str:
    """Return the `redis` setting for a new site: the default port if no other site has it, else a server of its own.

    `used` holds the `redis` settings of other sites, which may not be running. A site with a new key also avoids
    a database that a gateway has used.
    """
    from rmb_peer.commands.diagnostics.store import gateway_runs, has_owner

    local = f"redis://localhost:{REDIS_PORT}"
    if {"embedded", f"embedded:{REDIS_PORT}", local}.isdisjoint(used):
        if is_free(REDIS_PORT):
            return "embedded"
        if not (gateway_runs(local) or (is_new_key and has_owner(local))):
            return local
    return f"embedded:{free_port()}"
