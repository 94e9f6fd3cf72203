"""Starts an endpoint whose own twin is known. DESIGN.md gives the reasons for the order of the steps."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.policy import Policy
from rmb_peer.endpoint.relay_plan import RelayPlan
from rmb_peer.endpoint.relays import Relays
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.site_names import SiteNames


@asynccontextmanager
async def starting_endpoint(
    record: Twin,
    who: LocalTwin,
    relays: Relays,
    cache: CachedRegistry,
    plan: RelayPlan,
    tasks: asyncio.TaskGroup,
    *,
    policy: Policy,
    names: SiteNames | None = None,
) -> AsyncIterator[Endpoint]:
    """Yield a new endpoint for the block to register its handlers, and then run it in `tasks`.

    `who` and `relays` come from the settings. The twin's own `record` decides which of the formats can be used, and
    `plan` chooses the URLs.
    """
    await cache.load_exclusions()
    who = replace(who, publishes_key=record.public_key == who.identity.public_key).under(record)
    endpoint = Endpoint(who, replace(relays, urls=plan.start(record)), cache, tasks, names=names, policy=policy)
    yield endpoint
    tasks.create_task(endpoint.run())
    tasks.create_task(cache.follow())
    tasks.create_task(plan.run(endpoint.pool))
