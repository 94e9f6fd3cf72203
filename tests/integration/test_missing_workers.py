"""Real processes: a caller learns that a command has no worker."""

import json

import pytest

from rmb_peer.queues import keys
from rmb_peer.sdk import Client, RemoteError
from tests.support.programs import Network
from tests.support.shared_network import shared_network, tidy_network

ED25519 = ("--key-type", "ed25519")

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]

shared = shared_network(ED25519, ED25519)
net = tidy_network()


async def test_need_worker_fails_a_mistyped_command_and_waits_for_a_busy_worker(net: Network) -> None:
    a, b = net.sites
    await a.push(b.twin, cmd="test.busy")
    taken = await b.pop("msgbus.test.busy")
    await a.push(b.twin, cmd="test.busy", tag="need-worker")
    async with Client(a.store.url) as client:
        with pytest.raises(RemoteError, match=r"no worker for 'test\.bsuy'"):
            await client.call(b.twin, "test.bsuy", tag="fail-fast", need_worker=True)
    assert [await b.redis.llen(f"msgbus.test.{name}") for name in ("bsuy", "busy")] == [0, 1]
    await b.redis.lpush(keys.LOCAL_REPLIES, json.dumps({"ref": taken["ref"], "dst": taken["src"], "json": 1}))
    assert (await a.pop())["err"] is None
    assert (await a.pop())["err"]["code"] == 404  # the worker did not return


async def test_a_timeout_says_where_the_request_was_last_seen(net: Network) -> None:
    a, b = net.sites
    await a.push(b.twin, cmd="test.stopped", exp=3, now=0, ret="long")
    await a.push(b.twin, cmd="test.stopped", exp=3, now=0, dat=..., json=1)
    assert list(await a.pop("long")) == ["ver", "ref", "dat", "src", "shm", "now", "err"]
    assert (await a.pop())["explanation"].startswith(("delivered to twin", "a relay accepted it"))


async def test_a_timeout_in_a_stream_says_how_many_parts_arrived(net: Network) -> None:
    a, b = net.sites
    await a.push(b.twin, cmd="test.stalls", exp=5, now=0, dat=..., json=1, stream=True)
    taken = await b.pop("msgbus.test.stalls")
    await b.redis.lpush(keys.LOCAL_REPLIES, json.dumps({"ref": taken["ref"], "dst": taken["src"], "more": True}))
    assert (await a.pop())["more"]
    assert (await a.pop())["explanation"].startswith(f"1 part(s) arrived from twin {b.twin}, then none")
