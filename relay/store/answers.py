"""Turns the failures of Redis into the error of a registry that is unavailable."""

import asyncio
from collections.abc import Awaitable
from typing import Any, cast

from relay.store.client import STORE_ERRORS
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.store.errors import reason_of


async def answer_of(call: object) -> Any:
    """Await a Redis command and return its result, converting failures to `RegistryUnavailable`.

    `call` is typed as `object` because redis-py annotates its commands as `Awaitable[X] | X`.

    If the task is cancelled during the command, this always raises `CancelledError`. On Python 3.11, redis-py's use of
    `asyncio.wait_for` can swallow a cancellation that arrives just as the send ends (CPython issue 86296). A cancelled
    `watch` would otherwise run for ever.
    """
    task = asyncio.current_task()
    before = task.cancelling() if task else 0
    try:
        return await cast(Awaitable[Any], call)
    except (*STORE_ERRORS, TimeoutError) as error:
        raise RegistryUnavailable(f"the registry's Redis is unavailable: {reason_of(error)}") from error
    finally:
        if task and task.cancelling() > before:
            raise asyncio.CancelledError
