"""A timeout says where its request was last seen."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from rmb_peer.cli import main
from rmb_peer.protocol.discovery import CommandList, OfferedCommand
from rmb_peer.queues import keys
from rmb_peer.queues.records.journal_chunks import pack
from rmb_peer.sdk import NoAnswer, client, last_seen
from rmb_peer.sdk.last_seen import TimeoutExplainer, service_state
from rmb_peer.sdk.pushing import push
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis
from rmb_peer.testing.network import TestNetwork
from tests.support.processes import run_here
from tests.support.proxy import Proxy
from tests.support.services import emptied
from tests.support.waiting import PATIENCE_S, until


async def test_each_destination_gets_its_own_last_step(store_of_worker: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_seen, "READ_S_MAX", 60)
    errors = [NoAnswer("late", twin=twin) for twin in (7, 8, 9)]
    by_name, unknown = NoAnswer("late", name="ghent"), NoAnswer("late", twin=7)
    chunks: list[Any] = [
        [
            (1000, "u", "taken", {"ref": "mine", "dst": [7, 8, 9]}),
            (1000, "n", "taken", {"ref": "named", "dst": ["ghent"]}),
        ],
        *([(1001, "other", "stored-at-peer", {"twin": 9})] for _ in range(2 * last_seen.PAGE)),
        [(2000, "u", "stored-at-peer", {"twin": 7}), (3000, "u", "stored-at-relay", {"twin": 8})],
        [(4000, "n", "read-by-relay", {"twin": 5})],
    ]
    store = StoreClient(StoreAddress.of(open_redis(store_of_worker)))
    async with emptied(store_of_worker) as redis:
        began_s = time.monotonic()
        await redis.hset(keys.NAMES, mapping={"7": "lisbon", "8": "\x1b[2J"})
        for chunk in (b"damaged", *map(pack, chunks)):
            await redis.xadd(keys.JOURNAL, {"c": chunk})
        await TimeoutExplainer(store).explain({"mine": errors, "named": [by_name], "lost": [unknown]}, began_s)
        await store.close()
    assert [(error.uid, error.last_seen, error.last_seen_s) for error in (*errors, by_name, unknown)] == [
        ("u", "stored-at-peer", 2),
        ("u", "stored-at-relay", 3),
        ("u", "taken", 1),
        ("n", "read-by-relay", 4),
        (None, None, None),
    ]
    assert "delivered to lisbon" in str(errors[0])
    assert str(errors[1]).endswith("; no delivery to twin 8 was confirmed; see `rmb-peer where u`")
    assert "offline" not in str(errors[1])
    assert str(unknown) == "twin 7: late (code 408)"


async def test_call_names_a_redis_that_has_gone(store_of_worker: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_seen, "READ_S_MAX", 60)
    async with emptied(store_of_worker), Proxy(int(store_of_worker.rpartition(":")[2])) as line:

        async def push_and_cut(*arguments) -> None:
            await push(*arguments[:-1], PATIENCE_S)
            loop.call_soon_threadsafe(line.cut)
            await until(lambda: line.down)

        loop = asyncio.get_running_loop()
        monkeypatch.setattr(client, "push", push_and_cut)
        ended = await run_here(main, "call", "7", "x", "--timeout", "1", "--json", "--redis", line.url)
    explanation = json.loads(ended.out)["explanation"]
    assert (ended.code, "Redis is unreachable" in ended.err, "rmb-peer where" in ended.err) == (3, True, False)
    assert explanation in ended.err


def test_only_a_verified_absence_is_stated() -> None:
    commands = (
        OfferedCommand("stock.count", 2, None),
        OfferedCommand("idle", 0, None),
        OfferedCommand("raw", None, None),
    )
    listed = CommandList(commands)
    assert service_state(listed, "idle") == "no service is running `idle`"
    assert service_state(listed, "stock.count") == "`stock.count` has 2 running worker(s) there"
    assert service_state(listed, "stock.cuont") == (
        "no service there has announced `stock.cuont` (did you mean `stock.count`?)"
    )
    assert service_state(listed, "raw") is None
    assert service_state(CommandList(commands, truncated=True), "other") is None


@pytest.mark.release
async def test_call_explains_a_command_without_a_service(tmp_path: Path) -> None:
    with TestNetwork(tmp_path) as network:
        redis = ("--redis", network.a.redis_url)
        async with asyncio.timeout(PATIENCE_S):
            while True:  # a loaded machine may not deliver within the timeout
                ended = await run_here(main, "call", str(network.b.twin), "x", "--timeout", "1", "--json", *redis)
                if "no service there has announced `x`" in ended.err:
                    break
        line = json.loads(ended.out)
        assert (ended.code, line["err"]["code"], line["last_seen"]) == (3, 408, "stored-at-peer")
        assert f"rmb-peer where {line['uid']}" in ended.err
        assert b"stored-at-peer" in (await run_here(main, "where", line["uid"], *redis)).out
