"""What a relay says about its store when it starts."""

import asyncio

import pytest

from relay.app import RelayApp
from relay.settings.config import RelayConfig
from relay.start_failed import StartFailed
from tests.store.test_client import Answer, commands, scripted
from tests.support.waiting import PATIENCE_S


def config(port: int) -> RelayConfig:
    return RelayConfig(redis_url=f"redis://127.0.0.1:{port}", listen_host="127.0.0.1", listen_port=0)


def answering(answer: bytes) -> Answer:
    """A server with one answer to everything."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for _ in commands(reader):
            writer.write(answer)

    return serve


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"*4\r\n$7\r\nversion\r\n$6\r\n6.0.16\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n", "it is Redis 6.0.16"),
        (b"-NOAUTH Authentication required.\r\n", "it requires a password, as in redis://:PASSWORD@"),
    ],
)
async def test_a_store_that_cannot_be_used(answer: bytes, reason: str) -> None:
    """One sentence, with the flag."""
    async with scripted(answering(answer)) as port:
        with pytest.raises(StartFailed, match=f"cannot use the Redis given by --redis: {reason}"):
            async with RelayApp(config(port)):
                pass


async def test_a_store_that_loads_is_waited_for(caplog: pytest.LogCaptureFixture) -> None:
    """It may take minutes; a relay that is told to stop meanwhile does."""
    asked_often = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        questions = 0
        async for _ in commands(reader):
            writer.write(b"-LOADING Redis is loading the dataset in memory\r\n")
            questions += 1
            if questions == 9:
                asked_often.set()

    async def start(port: int) -> None:
        async with RelayApp(config(port)):
            pass

    async with scripted(serve) as port, asyncio.timeout(PATIENCE_S):
        starting = asyncio.create_task(start(port))
        await asked_often.wait()
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
    assert caplog.text.count("Redis is not ready, waiting for it") == 1
