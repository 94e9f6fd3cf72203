"""Starts a px member of a named network, and waits until the cluster has created or adopted that network."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

from relay.directory.identity import read_network
from relay.monitoring.metrics import Metrics
from relay.network.replicated.entries import ENTRY_BYTES_MIN
from relay.network.replicated.registry import NetworkRegistry
from relay.network.replicated.replica import EXCLUSION_KEYS, NetworkReplica, agreed_network
from relay.registry.replicated.follower import RETRY_S
from relay.registry.replicated.member import RelayMember, member_settings
from relay.registry.replicated.replica import position_of
from relay.settings.config import RelayConfig
from relay.start_failed import StartFailed
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger

_FORGET_LOCAL = "if redis.call('EXISTS', KEYS[1]) == 0 then redis.call('UNLINK', unpack(KEYS, 2)) end"
_LOG = get_logger("relay.network")


async def open_shared(
    stack: AsyncExitStack,
    tasks: asyncio.TaskGroup,
    config: RelayConfig,
    redis: Any,
    metrics: Metrics,
    found: Callable[[str, NetworkRegistry], Awaitable[None]],
) -> NetworkRegistry:
    """Run the relay's px member until `stack` closes, and return its registry once Redis holds the network.

    A relay that has a replica of the network needs no majority for that. `found` gets the network's name, and creates
    or adopts the network unless that is done.

    Raises:
        StartFailed, BadRequest: the settings or the stored data do not fit the cluster.
    """
    settings = member_settings(config.registry)
    if settings.message_bytes_max < ENTRY_BYTES_MIN:
        raise StartFailed(f"--registry: a network needs a log.message_bytes_max of {ENTRY_BYTES_MIN}, the default")
    await _check_stored(redis)
    await answer_of(redis.register_script(_FORGET_LOCAL)(keys=[keys.DIRECTORY_STATE, *EXCLUSION_KEYS]))
    registry = NetworkRegistry(redis, settings.socket, twins_max=config.twins_max)
    member = RelayMember(settings, redis, registry.stir, network=NetworkReplica)
    await stack.enter_async_context(member.running(tasks))
    stack.push_async_callback(registry.close)
    metrics.agreed_registry = member.state
    metrics.registry_member = lambda: registry.member_state
    has_waited = False
    while True:
        try:
            await found(await _name(config.network.name, redis, registry), registry)
        except RegistryUnavailable as error:
            if member.failure:
                raise StartFailed(f"--registry: {member.failure}") from None
            if not has_waited:
                text = "waiting for the other relays of the px cluster: start each of them with the same --network"
                event(_LOG, logging.WARNING, text, reason=error.detail)
            has_waited = True
            await asyncio.sleep(RETRY_S)
        else:
            return registry


async def _check_stored(redis: Any) -> None:
    if await answer_of(redis.exists(keys.AGREED_POSITION)):
        return
    is_hosted = await answer_of(redis.exists(keys.DIRECTORY_STATE))
    if is_hosted and await agreed_network(redis) is None and await read_network(redis) is not None:
        raise StartFailed(
            "this relay's network has a primary, and cannot move to a px cluster: remove --registry, and add relays "
            "with `rmb-relay invite --relay`"
        )
    if not is_hosted and await answer_of(redis.exists(keys.REGISTRY_ACCOUNTS)):
        raise StartFailed(
            "this relay has a registry of its own: first migrate that by starting the cluster without --network, "
            "then restart each relay with it"
        )


async def _name(given: str | None, redis: Any, registry: NetworkRegistry) -> str:
    """Return the name of the cluster's network, or else the one to create."""
    if await read_network(redis) is None or not (await position_of(redis)).whole:
        await registry.catch_up()
    agreed = await agreed_network(redis)
    if agreed is not None and given not in (None, agreed.name):
        raise StartFailed(f"this px cluster belongs to the network {agreed.name}: give --network {agreed.name}")
    if (name := agreed.name if agreed else given) is None:
        raise StartFailed("this px member has been started with --network, which cannot be undone: give it again")
    return name
