"""One relay's part in an agreed registry, inside the test's process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from relay.registry.replicated import follower, registry
from relay.registry.replicated.member import RelayMember, member_settings
from tests.support.waiting import PATIENCE_S


@asynccontextmanager
async def agreed(redis: Any, config: Path, **limits: Any) -> AsyncIterator[registry.ReplicatedRegistry]:
    """The registry and its member, with the patience that a loaded machine needs."""
    settings = member_settings(f"px:{config}")
    found = registry.ReplicatedRegistry(redis, settings.socket, watch_poll_s=0.01, **limits)
    stack = AsyncExitStack()
    try:
        patched = stack.enter_context(pytest.MonkeyPatch.context())
        patched.setattr(registry, "AGREE_S_MAX", PATIENCE_S)
        patched.setattr(follower, "LOOK_S", 0.05)
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        await stack.enter_async_context(RelayMember(settings, redis, found.stir).running(tasks))
        stack.push_async_callback(found.close)
        yield found
    finally:
        await stack.aclose()  # without the exception, which the task group would wrap
