"""Looking at an ordered list removes nothing, and its reader loses nothing unnoticed."""

import asyncio
import sys

import pytest

from rmb_peer.commands.order import main
from rmb_peer.queues import keys
from rmb_peer.sdk import Client
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.processes import run_here
from tests.support.proxy import Proxy
from tests.support.waiting import PATIENCE_S

LIST = keys.ORDER_PREFIX + "g"
ENTRY = b'{"ver":1,"ref":null,"grp":"g","src":"7","num":%d,"dat":"eA==","shm":null,"now":0,"err":null,"missed":null}'


@pytest.fixture(autouse=True)
async def three_messages(redis):
    await redis.lpush(LIST, *(ENTRY % number for number in (1, 2, 3)))


@pytest.mark.parametrize(("flags", "code", "count"), [([], 1, 3), (["--skip-gaps"], 0, 4), (["--count", "2"], 0, 2)])
async def test_peek_removes_nothing(redis, redis_url, flags, code, count):
    await redis.lpush(LIST, b"malformed", ENTRY % 4)
    ended = await run_here(main, "listen", "g", "--peek", "--redis", redis_url, *flags)
    assert (ended.code, [int(line.split()[0]) for line in ended.out.splitlines()]) == (code, [1, 2, 3, 4][:count])
    assert await redis.llen(LIST) == 5


async def test_a_second_reader_is_reported_and_a_lost_reply_is_not(redis, redis_url, caplog):
    async with Proxy(int(redis_url.rpartition(":")[2])) as line, Client(line.url).order("g") as order:
        messages = aiter(order)
        await anext(messages)
        line.lose_replies = 1
        assert (await anext(messages)).number == 2
        assert "second reader" not in caplog.text
        await redis.rpop(LIST)
        await anext(messages)
    assert "second reader" in caplog.text


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows a writer what its pipe holds")
async def test_what_a_script_has_not_read_stays(redis, redis_url):
    script = '"$0" -m rmb_peer order listen g --redis "$1" | { read line; sleep 0.1; }'
    shell = await asyncio.create_subprocess_exec("sh", "-c", script, sys.executable, redis_url)
    await asyncio.wait_for(shell.wait(), PATIENCE_S)
    assert await redis.lrange(LIST, 0, -1) == [ENTRY % 3, ENTRY % 2]
