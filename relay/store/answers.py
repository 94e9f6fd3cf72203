"""Turns the failures of Redis into the error of a registry that is unavailable."""

from collections.abc import Awaitable
from typing import Any, cast

from relay.store.client import STORE_ERRORS
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.store.errors import reason_of


async def answer_of(call: object) -> Any:
    """Await a Redis command and return its result, converting failures to `RegistryUnavailable`.

    `call` is typed as `object` because redis-py annotates its commands as `Awaitable[X] | X`.
    """
    try:
        return await cast(Awaitable[Any], call)
    except (*STORE_ERRORS, TimeoutError) as error:
        raise RegistryUnavailable(f"the registry's Redis is unavailable: {reason_of(error)}") from error
