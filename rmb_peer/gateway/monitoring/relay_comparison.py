"""Detection of configuration errors that span relays: one relay under two URLs, or two different registries."""

import asyncio
import logging
import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.registry.discovered import registry_of_relay
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.urls import WELL_KNOWN_PATH, http_of_relay, parse_registry_url
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger

RETRY_S_FIRST = 5.0
RETRY_S_MAX = 300.0
"""First and maximum delay in seconds before a server that did not respond is asked for its identity again."""

ONE_RELAY = "two URLs lead to one relay, and each connection ends the other: give one of them"
TWO_REGISTRIES = "these use different registries of twins, so one does not know us: start that relay with --registry"

_LOG = get_logger("gateway")


@dataclass(frozen=True, slots=True)
class ServerIdentity:
    """The identity of a relay or registry, as reported by that server.

    Attributes:
        url: the URL that was queried.
        relay_key: the relay's key; `None` for a registry and for other relay implementations.
        feed: the id of the registry's change feed, which identifies the registry in use; `None` if that is not a hosted
            registry (for example a file or a chain).
        network: the key of the relay's named network, if any. Each relay of a network has its own feed.
    """

    url: str
    relay_key: str | None
    feed: str | None
    network: str | None = None


def complaint(one: ServerIdentity, other: ServerIdentity) -> str | None:
    """Check two configured servers for a conflict. Return a warning text, or `None` if there is no conflict.

    There are two conflicts: both URLs lead to the same relay, or the servers use different registries.
    """
    if one.relay_key is not None and one.relay_key == other.relay_key:
        return ONE_RELAY
    if one.network is not None and other.network is not None:
        return None if one.network == other.network else TWO_REGISTRIES
    if (one.network or other.network) and None in (one.relay_key, other.relay_key):
        return None  # the registry may be at any relay of that network
    if one.feed is not None and other.feed is not None and one.feed != other.feed:
        return TWO_REGISTRIES
    return None


async def compare_relays(relays: Sequence[str], registry: str | None) -> None:
    """Log a warning if two URLs lead to the same relay, or if the configured servers use different registries.

    Each relay is queried until it responds.

    Args:
        relays: relay URLs.
        registry: the configured registry URL; `None` if the relays advertise it.
    """
    seen: list[ServerIdentity] = []

    async def compare(url: str, *, is_registry: bool) -> None:
        latest = await _identify(url, is_registry=is_registry)
        for earlier in seen:
            if (text := complaint(earlier, latest)) is not None:
                event(_LOG, logging.WARNING, text, one=earlier.url, other=latest.url)
        seen.append(latest)

    hosted = registry is not None and registry.startswith(("http://", "https://"))
    if len(relays) + hosted < 2:
        return
    async with TaskGroup() as tasks:
        if registry is not None and hosted:
            tasks.create_task(compare(registry, is_registry=True))
        for url in relays:
            tasks.create_task(compare(url, is_registry=False))


async def _identify(url: str, *, is_registry: bool) -> ServerIdentity:
    backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
    while True:
        try:
            if is_registry:
                return ServerIdentity(url, None, await _feed_of(url))
            offer = await _get_json(http_of_relay(url), WELL_KNOWN_PATH)
            key = offer.get("relay_key")
            try:
                feed = await _feed_of(await registry_of_relay(url))
            except RegistryRefused:
                feed = None  # the relay's registry is a file or a chain
            network = str(named.get("key")) if isinstance(named := offer.get("network"), dict) else None
            return ServerIdentity(url, key if isinstance(key, str) else None, feed, network)
        except RegistryUnavailable:
            await asyncio.sleep(backoff.next_s())


async def _feed_of(registry: str) -> str | None:
    feed = (await _get_json(parse_registry_url(registry).base, "/changes")).get("feed")
    return feed if isinstance(feed, str) else None


async def _get_json(base: str, path: str) -> dict[str, Any]:
    client = JsonClient(base)
    try:
        reply = await client.request("GET", path)
    finally:
        await client.close()
    if reply.status >= 500:
        raise RegistryUnavailable(f"{base} responded with status {reply.status}")
    return reply.body if reply.status == 200 and isinstance(reply.body, dict) else {}
