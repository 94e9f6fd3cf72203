"""Cancellation in a real network: relay, gateways and `serve` as processes."""

import asyncio
import json
import signal
import threading
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest

from rmb_peer.cli import main
from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import cancel_json
from rmb_peer.queues.keys import OWED_DEADLINES
from rmb_peer.sdk import Call, CallError, Client, DirectClient, RemoteError, Request, Service
from tests.sdk.test_service import serving
from tests.support.gateways import request_json
from tests.support.processes import background, run_here, start_peer
from tests.support.programs import Network, Site, new_secret
from tests.support.schemas import faults
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

LIST = "msgbus.test.echo"
BATCH = f"{keys.TAKING_CANCELLATIONS}:batch"

shared = shared_network((), ("--allow", "*:test.*", "--name", "lisbon"))
net = tidy_network()


async def queued(place: Site, count: int) -> list[str]:
    """Wait until a site's list has `count` requests, and return their uids, oldest first."""

    async def has_them() -> bool:
        return bool(await place.redis.llen(LIST) == count)

    await until(has_them)
    return [json.loads(raw)["ref"] for raw in reversed(await place.redis.lrange(LIST, 0, -1))]


async def cancel(place: Site, uid: str, timeout_s: float = PATIENCE_S) -> tuple[int, list[str]]:
    """Run `rmb-peer cancel`, and return its exit code and outcomes."""
    ended = await run_here(main, "cancel", uid, "--json", f"--timeout={timeout_s}", "--redis", place.store.url)
    return ended.code, [json.loads(line)["outcome"] for line in ended.out.splitlines()]


async def until_in_the_journal(place: Site, uid: str) -> None:
    async def is_listed() -> bool:
        return b"cmd=" in (await run_here(main, "where", uid, "--redis", place.store.url)).out

    await until(is_listed)


@pytest.mark.smoke
async def test_a_queued_request_is_removed_and_its_caller_gets_one_error(net: Network) -> None:
    a, b = net.sites
    for number in range(3):
        await a.push(b.twin, ref=str(number))
    first, second, third = await queued(b, 3)
    assert await cancel(b, "never-sent") == (4, ["unknown"])
    assert await cancel(a, second) == (0, ["removed"])
    assert await queued(b, 2) == [first, third]
    error = await a.pop()
    assert (error["ref"], error["err"]) == ("1", {"code": 499, "message": "cancelled"})

    await b.respond(await b.pop(LIST))
    assert (await a.pop())["ref"] == "0"
    assert await cancel(a, first) == (1, ["finished"])

    taken = await b.pop(LIST)  # a service without leases
    assert await cancel(a, third) == (1, ["not-found"])
    assert await b.redis.zscore(keys.CANCELLED, f"{taken['src']} {taken['ref']}")
    await b.respond(taken)
    await a.push(b.twin, ref="last")
    await b.respond(await b.pop(LIST))
    assert [(one["ref"], one["err"] and one["err"]["code"]) for one in await a.pop_all(2)] == [
        ("2", 499),
        ("last", None),
    ]


async def test_only_the_caller_can_cancel_and_its_cancellation_may_come_first(net: Network) -> None:
    a, b = net.sites
    await a.push(b.twin)
    (uid,) = await queued(b, 1)
    async with DirectClient(new_secret(), [net.relay.url], register=True) as other:
        assert (await other.call(b.twin, "rmb.cancel", {"uid": uid, "cmd": "test.echo"})).json() == {
            "outcome": "not-found"
        }
        for payload, code in (({"uid": uid, "cmd": "payroll"}, 403), ({"uid": '"'}, 400), (b"\xff", 400)):
            with pytest.raises(RemoteError) as rejected:
                await other.call(b.twin, "rmb.cancel", payload)
            assert rejected.value.code == code
        assert await queued(b, 1) == [uid]

        await other.call(b.twin, "rmb.cancel", {"uid": "overtaken", "cmd": "test.echo"})
        await b.gateway.kill()
        await b.gateway.start()
        assert other._endpoint is not None
        calls = [
            asyncio.create_task(other._endpoint.ask(b.twin, "test.echo", timeout_s=PATIENCE_S, uid=name))
            for name in ("overtaken", "wanted")
        ]
        assert await queued(b, 2) == [uid, "wanted"]
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)


async def test_cancellations_wait_for_gateways_that_are_down(net: Network) -> None:
    a, b = net.sites
    await a.push(b.twin, ref="held")
    (uid,) = await queued(b, 1)
    await b.gateway.kill()
    await a.push(b.twin, ref="in the mailbox")
    await a.redis.lpush(keys.CANCELLATIONS, cancel_json(reference="in the mailbox", reply_list="my-ret"))
    assert (await a.pop())["err"]["code"] == 499
    assert await cancel(a, uid, timeout_s=0.5) == (3, ["unconfirmed"])
    assert (await a.pop())["ref"] == "held"

    async def all_are_processed() -> bool:
        """Otherwise the next start would repeat them as its first batch, and send requests before the second."""
        return not await a.redis.exists(keys.CANCELLATIONS, keys.TAKING_CANCELLATIONS, BATCH)

    await until(all_are_processed)
    await a.gateway.kill()
    await a.redis.lpush(keys.LOCAL_REQUESTS, request_json(b.twin, "lisbon", ref="unsent"), request_json(b.twin))
    entry = cancel_json(reference="unsent", reply_list="my-ret", confirm="done")
    assert faults("cancellation", json.loads(entry)) == []
    await a.redis.lpush(keys.CANCELLATIONS, b"[", b'{"uid":7,"confirm":"done"}', entry)
    await asyncio.gather(a.gateway.start(), b.gateway.start())
    confirmations = await a.pop_all(2, "done")
    assert [faults("cancel_confirmation", one) for one in confirmations] == [[], []]
    assert [[one["outcome"] for one in each["results"]] for each in confirmations] == [["invalid"], ["removed"] * 2]
    assert [(one["ref"], one["err"]["code"]) for one in await a.pop_all(2)] == [("unsent", 499)] * 2

    async def only_the_last_is_left() -> bool:
        entries = await b.redis.lrange(LIST, 0, -1)
        pending = {name.decode() for name in await a.redis.zrange(keys.DEADLINES, 0, -1)}
        return len(entries) == 1 and pending == {json.loads(entries[0])["ref"]}

    await until(only_the_last_is_left)


async def test_handlers_are_cancelled_only_on_request(net: Network) -> None:
    a, b = net.sites
    service, running, stopped = Service(b.store.url), asyncio.Queue[Request](), asyncio.Queue[str]()
    polling, noticed = threading.Event(), threading.Event()

    @service.command("test.wait", concurrency=3)
    async def wait(request: Request) -> None:
        running.put_nowait(request)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.6)  # cleanup is not interrupted by the next check of the lease
            stopped.put_nowait(request.uid)

    @service.command("test.poll")
    def poll(request: Request) -> None:
        polling.set()
        end_s = time.monotonic() + PATIENCE_S
        while not request.cancelled and time.monotonic() < end_s:
            time.sleep(0.01)
        noticed.set()

    async with (
        serving(service),
        Client(a.store.url) as plain,
        Client(a.store.url, cancel_abandoned=True) as cancelling,
        asyncio.timeout(PATIENCE_S),
    ):
        abandoned = asyncio.create_task(plain.call(b.twin, "test.wait"))
        left = await running.get()
        abandoned.cancel()
        await a.push(b.twin, cmd="test.wait")
        timed_out = await running.get()
        await a.redis.zadd(keys.DEADLINES, {timed_out.uid: 1})  # a short `exp` could end before the handler starts
        assert (await a.pop())["err"]["code"] == 504

        call = asyncio.create_task(cancelling.call("lisbon", "test.poll"))
        assert await asyncio.to_thread(polling.wait, PATIENCE_S)
        call.cancel()
        assert await asyncio.to_thread(noticed.wait, PATIENCE_S)
        assert not left.cancelled
        assert not timed_out.cancelled

        assert [one.outcome for one in await plain.cancel(left.uid, timeout_s=PATIENCE_S)] == ["stopped"]
        assert await stopped.get() == left.uid

        async def has_timed_out() -> bool:
            return not await a.redis.exists(keys.BACKLOG_PREFIX + timed_out.uid)

        await until(has_timed_out)
        await until_in_the_journal(a, timed_out.uid)
        assert await cancel(a, timed_out.uid) == (0, ["stopped"])
        assert await stopped.get() == timed_out.uid


async def test_ctrl_c_kills_the_program_and_its_children(net: Network, tmp_path: Path) -> None:
    a, b = net.sites
    pids, never = tmp_path / "pids", ("--timeout", str(NEVER_S))
    script = f"sleep {NEVER_S} & echo $$ $! > {pids}.new; mv {pids}.new {pids}; wait"

    async def exists() -> bool:
        return pids.exists()

    async def all_have_ended() -> bool:
        states = [Path(f"/proc/{pid}/stat") for pid in pids.read_text().split()]
        try:
            return all(not state.exists() or ") Z " in state.read_text() for state in states)
        except OSError:
            return False

    async with (
        background(await start_peer("serve", "test.sleep", *never, "--redis", b.store.url, "--", "sh", "-c", script)),
        background(await start_peer("call", "lisbon", "test.sleep", *never, "--redis", a.store.url)) as call,
    ):
        await until(exists)
        call.send_signal(signal.SIGINT)
        assert await call.wait() == 130
        await until(all_have_ended)
        assert not await b.redis.keys(keys.LEASE_PREFIX + "*")


async def test_a_direct_client_cancels_its_handler(net: Network) -> None:
    direct, running = DirectClient(new_secret(), [net.relay.url], register=True, session="s"), asyncio.Queue[Request]()

    @direct.command("wait")
    async def wait(request: Request) -> None:
        running.put_nowait(request)
        await asyncio.Event().wait()

    async with (
        direct,
        DirectClient(new_secret(), [net.relay.url], register=True) as caller,
        asyncio.timeout(PATIENCE_S),
    ):
        assert direct.twin is not None
        call = asyncio.create_task(caller.call_many([Call(direct.twin.id, "wait", session="s")]))
        request = await running.get()
        for client, outcome in ((direct, "not-found"), (caller, "stopped")):
            (response,) = await client.call_many(
                [Call(direct.twin.id, "rmb.cancel", {"uid": request.uid}, session="s")]
            )
            assert not isinstance(response, CallError)
            assert response.json() == {"outcome": outcome}
        assert request.cancelled
        call.cancel()


async def test_a_durable_message_is_withdrawn_at_either_site(net: Network) -> None:
    a, b = net.sites
    async with Client(a.store.url) as client:
        delivered = await client.send(b.twin, "test.echo", key="k", wait="delivered", timeout_s=PATIENCE_S)
        await until_in_the_journal(a, delivered.uid)
        assert await cancel(a, delivered.uid) == (0, ["removed"])
        assert await queued(b, 0) == []
        assert not await b.redis.exists(OWED_DEADLINES)
        again = await client.send(b.twin, "test.echo", key="k", wait="delivered", timeout_s=PATIENCE_S)
        assert (again.duplicate, await queued(b, 1)) == (False, [again.uid])
        async with DirectClient(new_secret(), [net.relay.url], register=True) as without_gateway:
            assert without_gateway.twin is not None
        waiting = await client.send(without_gateway.twin.id, "test.echo", timeout_s=PATIENCE_S)
        assert await cancel(a, waiting.uid) == (0, ["removed"])


async def test_a_replacement_does_not_overtake_the_search_for_the_cancelled_message(net: Network) -> None:
    a, b = net.sites
    async with Client(a.store.url) as client:
        send = partial(client.send, b.twin, "test.echo", key="replaced", wait="delivered", timeout_s=PATIENCE_S)
        first = await send()
        assert await cancel(a, (await send()).uid) == (3, ["unconfirmed"])  # only a repeat
        await b.redis.lpush(LIST, *range(7000))  # a long search
        await a.redis.lpush(keys.CANCELLATIONS, json.dumps({"uid": first.uid}))
        await until(lambda: b.redis.zscore(keys.CANCELLED, f"{a.twin} {first.uid}"))
        assert not (await send()).duplicate


@pytest.mark.release
async def test_the_removal_of_a_waiting_repeat_names_the_message_that_may_still_run(net: Network) -> None:
    a, b = net.sites
    async with Client(a.store.url) as client:
        send = partial(client.send, b.twin, "test.echo", timeout_s=PATIENCE_S)
        delivered = await send(key="delivered", wait="delivered")
        await b.gateway.kill()
        await a.gateway.stop()  # it could still send a batch, whose messages would count as possibly delivered
        await a.gateway.start()
        waiting = await send(key="waiting")
        for first, key in ((delivered, "delivered"), (waiting, "waiting")):
            (result,) = await client.cancel((await send(key=key)).uid, timeout_s=PATIENCE_S)
            assert (result.outcome, first.uid in (result.detail or "")) == ("unconfirmed", True)
        assert await cancel(a, (await send(key="another")).uid) == (0, ["removed"])
        assert await cancel(a, waiting.uid) == (0, ["removed"])
        await b.gateway.start()
        assert await cancel(a, delivered.uid) == (0, ["removed"])


async def test_the_cancellation_of_a_durable_message_is_repeated_after_a_timeout(net: Network) -> None:
    a, b = net.sites
    async with Client(a.store.url) as client:
        sent = await client.send(b.twin, "test.echo", wait="delivered", timeout_s=PATIENCE_S)
    await b.gateway.kill()
    await a.redis.delete(keys.DEADLINES)
    await a.redis.lpush(keys.CANCELLATIONS, json.dumps({"uid": sent.uid, "confirm": "results"}))
    await until(lambda: a.redis.zcard(keys.DEADLINES))
    (first,) = await a.redis.zrange(keys.DEADLINES, 0, -1)
    await a.redis.zadd(keys.DEADLINES, {first: 1})
    assert [one["results"][0]["outcome"] for one in await a.pop_all(2, "results")] == ["sent", "unconfirmed"]
    await until(lambda: a.redis.zcount(keys.DEADLINES, 2, "+inf"))
    await b.gateway.start()
    assert await queued(b, 0) == []


async def test_cancelling_a_stream_ends_it_at_both_sites(net: Network) -> None:
    a, b = net.sites
    service, closed = Service(b.store.url), asyncio.Event()

    @service.command("test.parts")
    async def parts(request: Request) -> AsyncIterator[str]:
        try:
            yield request.uid
            await asyncio.Event().wait()
        finally:
            closed.set()

    async with serving(service), Client(a.store.url) as client, asyncio.timeout(PATIENCE_S):
        stream = client.stream(b.twin, "test.parts")
        uid = (await anext(stream)).json()
        assert await cancel(a, uid) == (0, ["stopped"])
        with pytest.raises(CallError, match="499"):
            await anext(stream)
        await closed.wait()

    async def timeline_with_the_end() -> bytes:
        out = (await run_here(main, "where", uid, "--redis", b.store.url)).out
        return out if b"parts=" in out else b""

    assert b"sending has failed" not in await until(timeline_with_the_end)


@pytest.mark.release
async def test_a_cancel_list_of_the_wrong_type_holds_up_no_request(net: Network) -> None:
    a, b = net.sites
    await a.gateway.stop()
    await a.redis.set(keys.CANCELLATIONS, "not a list")
    await a.gateway.start()
    await a.push(b.twin)
    await b.pop(LIST)
    await a.gateway.event("cancellations wait until this key is deleted: it is not a list", key=keys.CANCELLATIONS)
    await a.redis.delete(keys.CANCELLATIONS)
