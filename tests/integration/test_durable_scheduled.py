"""Scheduled messages between real gateways."""

import json
import time
from datetime import UTC, datetime
from typing import Any

import pytest

from rmb_peer.commands import cancel, dead
from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from tests.support.processes import run_here
from tests.support.programs import Network, Site
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network(
    ("-k", "ed25519"), ("-k", "ed25519", "--name", "lisbon", "--deny", "*:secret", "--waiting-bytes-max", "4000000")
)
net = tidy_network()


def request(at_s: float | None, **fields: Any) -> str:
    one_way = at_s is None or {"not_before": datetime.fromtimestamp(at_s or 0, UTC).isoformat()}
    usual = {"cmd": "prices", "dst": "lisbon", "json": 0, "ret": "my-ret", "keep": 3600, "one_way": one_way}
    return json.dumps(usual | fields)


async def send(site: Site, at_s: float | None, **fields: Any) -> None:
    await site.redis.lpush(keys.LOCAL_REQUESTS, request(at_s, **fields))


async def test_messages_wait_through_a_kill_and_then_run_in_order(net: Network) -> None:
    a, b = net.sites
    at_s = int(time.time()) + 6.5
    await a.redis.lpush(keys.LOCAL_REQUESTS, *(request(at_s, json=n, ordering_key="k") for n in range(12)))
    await until(lambda: b.redis.zcard(keys.OWED_DEADLINES), equals=12)
    await b.gateway.kill()
    await send(a, at_s, json=12, ordering_key="k", receipt="finished")
    await b.gateway.start()
    for number in range(13):
        received = await b.pop("msgbus.prices")
        assert time.time() >= received["not_before"] == at_s + 0.5
        assert (received["json"], received["cmd"]) == (number, "prices")
        await b.respond(received)
    assert [entry["receipt"] for entry in await a.pop_all(3)] == ["accepted", "delivered", "finished"]


async def delivered(site: Site, at_s: float, **fields: Any) -> dict[str, Any]:
    await send(site, at_s, receipt="delivered", **fields)
    _, receipt = await site.pop_all(2)
    assert receipt.get("receipt") == "delivered", receipt
    return receipt


async def cancelled(site: Site, *arguments: str) -> int:
    return (await run_here(cancel.main, *arguments, "--redis", site.store.url)).code


async def test_a_waiting_message_holds_up_nothing_and_its_cancellation_frees_its_key(net: Network) -> None:
    a, b = net.sites
    at_s = int(time.time()) + 3 * 86400
    fields = {"key": "once", "ordering_key": "k", "keep": 3 * 86400, "exp": 600}
    uid = (await delivered(a, at_s, **fields))["uid"]
    assert await b.redis.zscore(keys.OWED_DEADLINES, f"{a.twin} {uid}") > at_s + 600
    assert await a.redis.zscore(durable_keys.AWAITED_DEADLINES, f"{b.twin} {uid}") > at_s + 600 + fields["keep"]
    assert await b.redis.zcount(f"{keys.KEYS_PREFIX}{a.twin}", at_s + 86400, "+inf") == 1
    await send(a, None, json="now", ordering_key="k")
    await b.respond(received := await b.pop("msgbus.prices"))
    assert (received["json"], "not_before" in received) == ("now", False)
    assert await cancelled(a, uid) == 0
    assert (await a.pop())["err"]["code"] == 499
    assert not await b.redis.exists(keys.LATER)
    assert "duplicate" not in await delivered(a, 1, **fields)
    await b.respond(await b.pop("msgbus.prices"))  # a past time


async def test_the_receiver_cancels_it_and_dead_retry_keeps_its_time(net: Network) -> None:
    a, b = net.sites
    await a.redis.delete(keys.DEAD)
    at_s = int(time.time()) + 3000
    uid = (await delivered(a, at_s))["uid"]
    assert await cancelled(b, uid[:-1]) == cancel.EXIT_UNKNOWN
    assert await cancelled(b, "--retries", "--site", str(a.twin)) == 1
    assert await cancelled(b, uid) == 0
    assert (await a.pop())["err"]["code"] == 499
    assert (await run_here(dead.main, "retry", "--all", "--ending", "declined", "--redis", a.store.url)).code == 0
    await a.pop_all(2)
    ((member, score),) = await b.redis.zrange(keys.LATER, 0, -1, withscores=True)
    assert score == at_s
    await b.redis.delete(keys.LATER, keys.DEAD)  # as when its sender loses access
    raw = member[member.index(b"{") :]
    await b.redis.xadd(keys.DEAD, {"kind": "received", "reason": "test", "raw": raw, "list": "msgbus.prices"})
    assert (await run_here(dead.main, "retry", "--all", "--redis", b.store.url)).code == 0
    assert (await b.redis.zcount(keys.LATER, at_s, at_s), await b.redis.exists("msgbus.prices")) == (1, 0)
    assert await cancelled(b, "--scheduled", "--site", str(a.twin)) == 0
    assert (await a.pop())["err"]["code"] == 499


@pytest.mark.parametrize("is_running", [True, False])
async def test_a_cancellation_at_the_receiver_frees_the_key(net: Network, is_running: bool) -> None:
    a, b = net.sites
    await a.redis.delete(keys.DEAD)
    at_s = int(time.time()) + 3000
    key = f"corrected-{is_running}"
    uid = (await delivered(a, at_s, key=key, json="wrong"))["uid"]
    if not is_running:
        await b.gateway.kill()
    assert await cancelled(b, *([uid] if is_running else ["--scheduled", "--site", str(a.twin)])) == 0
    await send(a, at_s, key=key, json="right", receipt="delivered")
    if not is_running:
        await b.gateway.start()
    entries = await a.pop_all(3)
    assert [entry["err"]["code"] for entry in entries if entry["err"]] == [499]
    assert not any("duplicate" in entry for entry in entries)
    assert (await run_here(dead.main, "retry", "--all", "--ending", "declined", "--redis", a.store.url)).code == 0
    assert (await a.pop_all(2))[1].get("duplicate")  # the corrected message has the key now
    (member,) = await b.redis.zrange(keys.LATER, 0, -1)
    assert b'"right"' in member
    await b.redis.zadd(keys.LATER, {member: 1})
    await b.respond(await b.pop("msgbus.prices"))


async def test_a_worker_has_the_whole_keep_from_the_scheduled_time(net: Network) -> None:
    a, b = net.sites
    keep_s = 7 * 86400
    at_s = int(time.time()) + keep_s
    uid = (await delivered(a, at_s, key="week", keep=keep_s))["uid"]
    (member,) = await b.redis.zrange(keys.LATER, 0, -1)
    entry = json.loads(member[member.index(b"{") :])
    assert (entry["now"], entry["exp"]) in ((at_s, keep_s), (at_s, keep_s + 1))  # the sender rounds up
    assert await b.redis.zcount(f"{keys.KEYS_PREFIX}{a.twin}", at_s + keep_s, at_s + keep_s) == 1
    assert await a.redis.zscore(durable_keys.AWAITED_DEADLINES, f"{b.twin} {uid}") > at_s + 2 * keep_s
    assert await cancelled(a, uid) == 0
    await a.pop()


@pytest.mark.release
async def test_it_is_cancelled_before_it_travels(net: Network) -> None:
    a, b = net.sites
    await b.gateway.kill()
    await a.gateway.stop()  # the last test's transfer may still be open, and would send without a probe
    await a.gateway.start()
    await send(a, time.time() + 3000, receipt="accepted")
    await a.pop()
    assert await cancelled(a, "--command", "prices") == 0
    assert (await a.pop())["err"] == {"code": 499, "message": "cancelled; it was not delivered"}


@pytest.mark.parametrize(
    ("ahead_s", "fields", "code", "text"),
    [
        (3700, {}, 400, "set `keep` to at least 3"),
        (31 * 86400, {}, 400, "within 30 days"),
        (31 * 86400, {"key": "visit-7"}, 400, "earlier message with this key stays in force"),
        (60, {"cmd": "secret"}, 403, "not allowed to call 'secret'"),
    ],
)
async def test_rejections(net: Network, ahead_s: int, fields: dict[str, Any], code: int, text: str) -> None:
    await send(net.sites[0], time.time() + ahead_s, **fields)
    error = (await net.sites[0].pop())["err"]
    assert (error["code"], text in error["message"]) == (code, True), error


@pytest.mark.release
async def test_messages_beyond_the_quota_fail_and_leave_room_for_others(net: Network) -> None:
    a, b = net.sites
    await a.redis.delete(keys.DEAD)
    at_s = time.time() + 3000
    fields = {"json": "x" * 50_000}  # with `dat`, three fit into 400 kB
    await a.redis.lpush(keys.LOCAL_REQUESTS, *[request(at_s, **fields)] * 5)
    assert [entry["err"]["code"] for entry in await a.pop_all(2)] == [429, 429]
    assert (await b.redis.zcard(keys.LATER), await a.redis.xlen(keys.DEAD)) == (3, 2)
    await b.gateway.kill()
    await b.gateway.start()
    await send(a, None, **fields)
    await b.respond(await b.pop("msgbus.prices"))
    await send(a, at_s, **fields)
    assert "quota for scheduled messages" in (await a.pop())["err"]["message"]
    assert await cancelled(b, "--scheduled", "--site", str(a.twin)) == 0
    await a.pop_all(3)

    async def is_admitted() -> bool:
        await send(a, at_s, receipt="delivered", **fields)
        return (await a.pop_all(2))[1]["err"] is None

    await until(is_admitted)
    assert await cancelled(b, "--scheduled", "--site", str(a.twin)) == 0
    await a.pop()
