"""The errors of the hosted registry."""

import asyncio
from collections.abc import Awaitable
from typing import Any, cast

from relay.store.client import STORE_ERRORS
from rmb_peer.registry.base import RegistryRefused, RegistryUnavailable


class IdNotYours(RegistryRefused):
    """Error for a record whose twin id was not allocated to the record's account."""


class VersionNotGreater(RegistryRefused):
    """Error for a record whose version is not greater than the stored one.

    Attributes:
        current: the stored version.
    """

    def __init__(self, twin_id: int, current: int) -> None:
        super().__init__(f"the record of twin {twin_id} has version {current}: sign a greater version")
        self.current = current


class TwinDeleted(RegistryRefused):
    """Error for a request with the id or a key of a twin that the registry's operator has deleted."""

    def __init__(self, twin_id: int) -> None:
        super().__init__(
            f"twin {twin_id} was deleted from this registry: only its operator can let it back in, with "
            f"`rmb-relay twins resume {twin_id}`"
        )


class NameConflict(RegistryRefused):
    """Error for a site name that another twin has, or that is older than the twin's stored name."""


class RegistryClosed(RegistryRefused):
    """Error for a new account that requests a twin id when only the registry's operator may allocate ids."""


class RegistryFull(RegistryRefused):
    """Error raised when the registry has reached its limit and cannot allocate another twin id."""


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
        raise RegistryUnavailable(f"the registry's Redis is unavailable: {error}") from error
    finally:
        if task and task.cancelling() > before:
            raise asyncio.CancelledError
