"""How a gateway, bridge or direct client finds its own twin, also while the registry is unavailable."""

import asyncio
import time

from rmb_peer.endpoint.relay_plan import RelayPlan
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry

KNOWN_TIMEOUT_S = 10.0
"""Seconds for which startup waits for the registry before it continues with the record cached by an earlier run.

No messages are processed during the wait.
"""


async def request_own_twin(registry: Registry, identity: Identity, plan: RelayPlan, *, register: bool) -> Twin | None:
    """Look up the twin of `identity` once; with `register`, write its record with the plan's relays instead."""
    if register:
        return await registry.put(identity.signer, await plan.names(), identity.public_key)
    return await registry.get_by_account(identity.account)


def recall_own_twin(registry: Registry, identity: Identity, cached: Twin | None) -> Twin | None:
    """Return the record of an earlier run if `identity` may still sign for it, and pass it to the registry client.

    Call it before the first request, so that a registry that has lost the record is asked for the same twin id.
    """
    if cached is None or identity.account not in cached.signers(int(time.time())):
        return None
    registry.recall(cached)
    return cached


async def found_or_cached(search: asyncio.Task[Twin], cached: Twin | None, timeout_s: float) -> Twin:
    """Return the result of `search`, or `cached` if there is one and the search takes longer than `timeout_s`.

    In that case the search goes on. The caller must await it, because it may still fail or find another twin id.
    """
    if cached is None:
        return await search
    try:
        await asyncio.wait({search}, timeout=timeout_s)
    except asyncio.CancelledError:
        search.cancel()
        raise
    return search.result() if search.done() else cached
