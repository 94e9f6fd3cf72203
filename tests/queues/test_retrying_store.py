"""Commands that are repeated until the store takes them."""

import asyncio
from typing import Any

import pytest
from redis import exceptions

from rmb_peer.queues.database import retrying_store
from rmb_peer.queues.database.retrying_store import RetryingStore
from tests.support.waiting import PATIENCE_S


async def test_a_store_that_only_answers_reads_is_not_back(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """With a full memory, some parts of a gateway go on. The log says once that it refuses, once that it is over."""
    monkeypatch.setattr(retrying_store, "RETRY_S_FIRST", 0.001)
    full = True

    class Store:
        async def call(self, command: tuple[str, ...]) -> str:
            if full and command[0] == "SET":
                raise exceptions.ReadOnlyError("command not allowed")
            return "OK"

    store: Any = Store()
    retrying = RetryingStore(store)
    writing = [asyncio.create_task(retrying.call(("SET", "a", "b"))) for _ in range(2)]
    async with asyncio.timeout(PATIENCE_S):
        while retrying.trouble is None:
            await asyncio.sleep(0)
    for _ in range(3):
        assert await retrying.call(("GET", "a")) == "OK"
        assert retrying.trouble == "command not allowed"
    writing[0].cancel()
    full = False
    assert await writing[1] == "OK"
    assert retrying.trouble is None
    assert caplog.text.count("Redis rejects commands, waiting for it") == caplog.text.count("Redis is back") == 1


async def test_an_error_that_stays_is_raised() -> None:
    """Nothing waits for it afterwards."""

    async def attempt() -> None:
        raise exceptions.ResponseError("wrong number of arguments")

    store: Any = None
    retrying = RetryingStore(store)
    with pytest.raises(exceptions.ResponseError):
        await retrying.until_done(attempt)
    assert retrying.trouble is None


async def test_a_server_that_rejects_every_other_command_is_waited_for(monkeypatch):
    """Such a server also accepts some test writes, but it does not single out the call."""
    monkeypatch.setattr(retrying_store, "RETRY_S_MAX", 0.001)
    monkeypatch.setattr(retrying_store, "RETRY_S_FIRST", 0.001)
    numbers = iter(range(100))

    class Store:
        async def call(self, command):
            if next(numbers, 1) % 2 == 0:
                raise exceptions.ResponseError("too many requests")
            return "OK"

    assert await RetryingStore(Store()).call(("GET", "a")) == "OK"
