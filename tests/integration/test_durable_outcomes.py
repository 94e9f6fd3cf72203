"""What programs see of durable messages, with real gateways that are killed between the steps."""

import asyncio
import base64
import json
import os
from typing import Any

import pytest

from rmb_peer.commands import dead
from rmb_peer.commands import send as send_command
from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from tests.support.processes import run_here
from tests.support.programs import Network, Site, payload
from tests.support.schemas import faults
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network(("-k", "ed25519"), ("-k", "ed25519", "--name", "lisbon", "--deny", "*:secret"))
net = tidy_network()


def request(**fields: Any) -> str:
    return json.dumps({"cmd": "order", "dst": "lisbon", "json": {"n": 1}, "ret": "my-ret", "keep": 3600} | fields)


async def send(site: Site, **fields: Any) -> None:
    await site.redis.lpush(keys.LOCAL_REQUESTS, request(**fields))


async def settled(net: Network) -> None:
    """Wait until nothing is queued, awaited or owed, and check that no further entry has come."""
    for site in net.sites:
        names = (durable_keys.DEADLINES, durable_keys.AWAITED_DEADLINES, keys.OWED_DEADLINES)
        await until(lambda site=site, names=names: site.redis.exists(*names), equals=0)
        assert not await site.redis.exists("my-ret", "msgbus.order")


async def test_a_request_and_its_response_survive_a_kill_at_each_step(net: Network) -> None:
    a, b = net.sites
    await asyncio.gather(a.gateway.kill(), b.gateway.kill())
    await a.redis.xadd(keys.OUTBOX, {"q": request(receipt="finished", ref="r1", exp=600)})  # dequeued, not yet accepted
    await a.gateway.start()
    accepted = await a.pop()
    await a.gateway.kill()
    await asyncio.gather(a.gateway.start(), b.gateway.start())
    delivered, received = await a.pop(), await b.pop("msgbus.order")
    await asyncio.gather(a.gateway.kill(), b.gateway.kill())
    await b.respond(received, b'{"ok":1}', now=1000)  # too old for an ordinary response
    await b.gateway.start()
    await until(lambda: b.redis.zcard(durable_keys.DEADLINES), equals=1)
    await b.gateway.kill()
    await asyncio.gather(a.gateway.start(), b.gateway.start())
    entries = [accepted, delivered, *await a.pop_all(2)]
    assert [entry.get("receipt") for entry in entries] == ["accepted", "delivered", None, "finished"]
    assert {(entry["ref"], entry["uid"], entry["dst"], entry["err"]) for entry in entries} == {
        ("r1", received["ref"], "lisbon", None)
    }
    assert (entries[2]["json"], entries[2]["src"]) == ({"ok": 1}, str(b.twin))
    assert not faults("incoming_request", received) + [x for one in entries for x in faults("incoming_response", one)]
    await settled(net)


async def test_a_failed_one_way_message_is_retried_from_its_dead_letter(net: Network) -> None:
    a, b = net.sites
    await a.redis.delete(keys.DEAD)
    await send(a, one_way=True, key="order-1", ref="r1")
    received = await b.pop("msgbus.order")
    assert (received["one_way"], received["key"]) == (True, "order-1")
    for _ in range(2):
        await b.respond(received, err={"code": 7, "message": "no stock"})
        assert (await a.pop())["err"] == {"code": 7, "message": "no stock"}
        assert await a.redis.xlen(keys.DEAD) == 1
        assert (await run_here(dead.main, "retry", "--all", "--redis", a.store.url)).code == 0
        received = await b.pop("msgbus.order")
        assert (received["json"], received.get("key")) == ({"n": 1}, "order-1")  # the handler may have saved it
    await b.respond(received)
    await settled(net)


@pytest.mark.smoke
async def test_repeats_of_a_key_get_the_first_response(net: Network) -> None:
    a, b = net.sites
    await send(a, key="order-2", ref="first")
    received = await b.pop("msgbus.order")
    await send(a, key="order-2", ref="during", receipt="delivered")
    assert [entry.get("duplicate") for entry in await a.pop_all(2)] == [None, True]
    await b.respond(received, b"17")
    responses = await a.pop_all(2)
    await send(a, key="order-2", ref="after")
    responses.append(await a.pop())
    assert [(one["ref"], one["json"], one.get("duplicate")) for one in responses] == [
        ("first", 17, None),
        ("during", 17, True),
        ("after", 17, True),
    ]
    await settled(net)


async def test_each_destination_has_its_own_outcome(net: Network) -> None:
    a, b = net.sites
    await send(a, cmd="secret", dst=["lisbon", "nowhere", 4711, b.twin])
    codes = {entry["dst"]: entry["err"]["code"] for entry in await a.pop_all(3)}
    assert codes == {b.twin: 403, "nowhere": 103, 4711: 103}
    await settled(net)


async def test_a_request_that_no_service_takes_is_removed_and_reported(net: Network) -> None:
    a, b = net.sites
    await send(a, exp=1, ref="request", key="order-3")
    await send(a, exp=1, keep=3, one_way=True, ref="one-way")
    entries = {entry["ref"]: entry for entry in await a.pop_all(2)}
    assert {ref: entry["err"]["code"] for ref, entry in entries.items()} == {"request": 504, "one-way": 102}
    assert "but no service there took `order`" in entries["request"]["explanation"]
    assert entries["one-way"]["uid"] in entries["one-way"]["explanation"]
    await settled(net)  # the one-way message may have expired at its sender while a copy was in transit
    await send(a, key="order-3")  # its key is free again
    await b.respond(await b.pop("msgbus.order"))
    assert (await a.pop())["err"] is None
    await settled(net)


async def test_a_delivered_request_is_cancelled_at_the_receiver(net: Network) -> None:
    a, b = net.sites
    await send(a, receipt="delivered")
    _, delivered = await a.pop_all(2)
    await a.redis.lpush(keys.CANCELLATIONS, json.dumps({"uid": delivered["uid"]}))
    assert (await a.pop())["err"]["code"] == 499
    await until(lambda: b.redis.llen("msgbus.order"), equals=0)
    await settled(net)


async def test_large_payloads_in_both_directions(net: Network) -> None:
    a, b = net.sites
    content = os.urandom(3 * 2**20)
    await send(a, ver=1, exp=60, now=0, dat=base64.b64encode(content).decode())
    received = await b.pop("msgbus.order")
    await b.respond(received, content[::-1])
    assert payload(received) == content == payload(await a.pop())[::-1]
    await settled(net)
    assert not await a.redis.keys(keys.OUTBOX_LARGE_PREFIX + "*")


async def test_an_unusable_response_is_reported(net: Network) -> None:
    a, b = net.sites
    for changes, code in (({"dat": "a b"}, 500), ({"more": True}, 400)):
        await send(a)
        await b.respond(await b.pop("msgbus.order"), **changes)
        assert (await a.pop())["err"]["code"] == code
    await settled(net)


async def test_an_ordinary_response_with_a_uid_of_the_same_form_takes_the_ordinary_path(net: Network) -> None:
    a, b = net.sites
    await b.respond({"ref": "00000000-0000-8000-8000-000000000000", "src": str(a.twin)})
    await send(a)
    await b.respond(await b.pop("msgbus.order"))
    assert (await a.pop())["err"] is None
    await until(lambda: b.redis.xlen(keys.OUTBOX), equals=0)


async def test_a_second_response_does_not_erase_a_failure(net: Network) -> None:
    a, b = net.sites
    await send(a, one_way=True)
    received = await b.pop("msgbus.order")
    address = {"ref": received["ref"], "dst": received["src"]}
    responses = {"err": {"code": 7, "message": "no"}}, {"json": None}
    await b.redis.lpush(received["ret"], *(json.dumps(address | one) for one in responses))
    assert (await a.pop("my-ret"))["err"]["code"] == 7
    await settled(net)


@pytest.mark.release
async def test_responses_and_other_keys_pass_a_full_list(net: Network) -> None:
    a, b = net.sites
    await b.redis.lpush("msgbus.audit", *["{}"] * 8000)
    try:
        await send(a, cmd="audit", ret=None)
        await until(lambda: a.redis.hget(f"{durable_keys.STATE_PREFIX}{b.twin}", "error"))
        sent = await run_here(
            send_command.main,
            "lisbon",
            "order",
            "1",
            "--ordering-key",
            "x",
            "--wait",
            "delivered",
            "--redis",
            a.store.url,
        )
        assert sent.code == 0
        await b.respond(await b.pop("msgbus.order"))
        await send(b, dst=a.twin)
        await a.respond(await a.pop("msgbus.order"), b"17")
        assert (await b.pop())["json"] == 17
        assert await b.redis.llen("msgbus.audit") == 8000
    finally:
        await b.redis.delete("msgbus.audit")
    await b.respond(await b.pop("msgbus.audit"))
    await settled(net)
