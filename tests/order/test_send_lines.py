"""`order send GROUP -` outlasts a restart of the gateway's Redis, or names the line at which it stopped."""

import asyncio

import pytest

from rmb_peer.commands.order import main
from rmb_peer.commands.shared.store import EXIT_NO_STORE
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.sdk.test_gateway_wait import failures as failures
from tests.sdk.test_gateway_wait import line as line
from tests.sdk.test_web_handlers import confirm
from tests.support.processes import run_here
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def one_booking(tmp_path, monkeypatch):
    (tmp_path / "input").write_text("seat 12A\n")
    with (tmp_path / "input").open() as file:
        monkeypatch.setattr("sys.stdin", file)
        yield


async def test_a_line_waits_for_redis(line, redis, failures):
    line.cut()
    sending = asyncio.create_task(run_here(main, "send", "g", "-", "-r", line.url))
    await until(lambda: failures)
    line.down = False
    await confirm(redis)
    ended = await sending
    assert (ended.code, ended.out) == (0, b"7\n")


async def test_the_line_that_redis_did_not_take_is_named(redis_url):
    ended = await run_here(main, "send", "g", "-", "-r", redis_url.replace("://", "://nobody:wrong@"))
    assert ended.code == EXIT_NO_STORE
    assert "line 1: " in ended.err
    assert "nothing after line 1 was sent" in ended.err
