"""Gateway processes with `--standby` on one Valkey. The site sends requests to itself, through a relay."""

import asyncio
import json
import os
import re
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import aiohttp
import pytest

from rmb_peer.commands import run, status
from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from rmb_peer.transport.close_reasons import SUPERSEDED, ReconnectPolicy
from tests.support.gateways import request_json
from tests.support.holding_proxy import SOURCE, holding_proxy
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, Program, new_secret
from tests.support.replicated import replicated
from tests.support.services import valkey
from tests.support.standby_site import LOST, STANDBY, TWIN, Site, site_on, wake
from tests.support.waiting import PATIENCE_S, until


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    async with valkey(tmp_path / "store", port=0) as (store, redis), site_on(tmp_path, store.url, redis) as made:
        yield made


async def pages_of(gateway: GatewayProgram) -> Callable[[str], Awaitable[tuple[int, str]]]:
    address = (await gateway.event("http listening"))["address"]

    async def get(path: str) -> tuple[int, str]:
        async with aiohttp.ClientSession() as session, session.get(f"http://{address}{path}") as response:
            return response.status, await response.text()

    return get


async def test_an_embedded_redis_is_rejected() -> None:
    ended = await run_here(run.main, "--standby", "--redis", "embedded", "--seed", new_secret())
    assert ended.code == 2
    assert "give all gateways the same --redis URL" in ended.err


def test_the_holder_returns_to_the_relay_within_a_second() -> None:
    assert ReconnectPolicy(lambda: 0.0, holds_lease=True).closed(SUPERSEDED, "", 5) <= 1


@pytest.mark.smoke
async def test_a_standby_replaces_a_frozen_gateway_and_a_stopped_one(site: Site) -> None:
    async def is_ready_as(role: str) -> bool:
        code, text = await second_page("/readyz")
        assert json.loads(text)["role"] == role
        return code == 200

    first = await site.start("now connected", *STANDBY, long_lease=True)
    second = await site.start("standby", *STANDBY, long_lease=True)
    first_page, second_page = await pages_of(first), await pages_of(second)
    await until(lambda: is_ready_as("standby"))
    metrics = (await second_page("/metrics"))[1]
    assert "rmb_gateway_active 0" in metrics
    assert metrics.count("# TYPE process_max_fds") == 1
    shown = (await run_here(status.main, "--redis", site.url)).out.decode()
    assert re.search(rf"active on host .*\(pid {first.pid}\); standby on host .*\(pid {second.pid}\), heard", shown)

    await site.replace(first, second)
    await site.delivers("frozen")
    await wake(first)
    assert "rmb_gateway_leases_lost_total 1" in (await first_page("/metrics"))[1]
    await until(lambda: is_ready_as("active"))

    assert await second.stop() == 0
    assert second.pid not in [json.loads(one.split(b" ", 1)[1])["pid"] for one in await members(site)]
    await site.delivers("stopped")
    assert await site.redis.exists(keys.command_list("frozen"), keys.command_list("stopped")) == 0


@pytest.mark.release
async def test_it_waits_for_redis_at_startup_and_rejects_the_key_of_another_twin(tmp_path: Path) -> None:
    async with replicated(tmp_path, replicas=0) as group, site_on(tmp_path, group.url, group.primary.client) as site:
        await group.primary.kill()
        first = await site.start("standby", *STANDBY)
        code, text = await (await pages_of(first))("/readyz")
        assert code == 503
        assert "no Redis at" in text
        await group.primary.start()
        await site.delivers("started")
        assert await first.stop() == 0

        other = GatewayProgram([site.relay.url], site.url, new_secret(), *STANDBY)
        await Program.start(other)
        try:
            assert await other.ended() == 1
        finally:
            await other.kill()
        assert f"belongs to twin {TWIN}" in other.events[-1]["event"]
        assert await site.redis.hget(keys.STATUS, "twin") == b"%d" % TWIN


async def members(site: Site) -> list[bytes]:
    return list(await site.redis.hvals(f"{keys.STANDBY}:members"))


def _push(name: str, entry: bytes) -> tuple[str | bytes, ...]:
    return "LPUSH", name, entry


def _request(**fields: str | int) -> tuple[str | bytes, ...]:
    return _push(keys.LOCAL_REQUESTS, request_json(TWIN, now=0, **fields))  # built at import, long before its use


_ABANDONED = f"{keys.LEASE_PREFIX}gone:0:work"
WRITES: dict[str, tuple[str, list[tuple[str | bytes, ...]]]] = {
    "dequeue": (f"BLMOVE.*{keys.TAKING_REQUESTS}", []),
    "pending request": (keys.REMEMBERED, [_request()]),
    "delivery": ("EVALSHA.*msgbus.work", [_request(cmd="work")]),
    "status": (f"EVAL.*{keys.STATUS_LIVE}", []),
    "journal": (f"XADD.*{keys.JOURNAL}", [_request()]),
    "prekeys": (rf"SET\r\n\S+\r\n{keys.PREKEYS}", [("DEL", keys.PREKEYS)]),
    "topics": (f"EVAL.*{keys.TAKING_PUBLICATIONS}", [_push(keys.PUBLICATIONS, b'{"ver":1,"top":"t","dat":""}')]),
    "ordered lists": (f"EVAL.*{keys.ORDERED}", [_push(keys.ORDERED, b'{"ver":1,"grp":"g","dat":"","ret":"r"}')]),
    "durable": (durable_keys.MESSAGE_PREFIX, [_request(keep=600)]),
    "streams": (f"HDEL.*{keys.STREAMS_SENT}", [("HSET", keys.STREAMS_SENT, "damaged", "x")]),
    "cancellations": (f"MOVE.*{keys.TAKING_CANCELLATIONS}", [_push(keys.CANCELLATIONS, b'{"ref":"a","ret":"b"}')]),
    "janitor": (f"EVAL.*{_ABANDONED}", [("SADD", keys.LEASES, _ABANDONED), _push(_ABANDONED, b"{}")]),
}
"""For each kind of write: a pattern of its command, and the commands that make a gateway send it."""


@pytest.mark.parametrize(
    "kinds",
    [
        pytest.param(["delivery", "janitor"], marks=pytest.mark.slow, id="some"),
        pytest.param(list(WRITES), marks=pytest.mark.long_simulation, id="all"),
    ],
)
async def test_a_gateway_paused_before_a_write_changes_nothing(site: Site, kinds: list[str]) -> None:
    """The write is already in a socket buffer. MONITOR shows all that Redis runs for the gateway after it wakes."""
    async with holding_proxy(site.url) as proxy:
        successor = await site.start("now connected", *STANDBY, long_lease=True)
        paused = await site.start("standby", *STANDBY, url=proxy.url, long_lease=True)
        for number, kind in enumerate(kinds):
            pattern, causes = WRITES[kind]
            proxy.trap = re.compile(pattern.encode(), re.DOTALL)
            os.kill(successor.pid, signal.SIGSTOP)
            await site.redis.execute_command("CLIENT", "KILL", "TYPE", "normal")  # its blocked moves would take them
            for command in causes:
                await site.redis.execute_command(*command)
            await site.replace(successor, paused)
            await wake(successor)
            done, _ = await asyncio.wait([asyncio.create_task(proxy.holding.wait())], timeout=60)
            assert done, f"no write of the kind {kind}"

            await site.replace(paused, successor)
            async with site.redis.monitor() as monitor:
                proxy.release()
                await wake(paused)
                await site.delivers(f"after{number}")
                await site.redis.echo("end")
                commands = []
                while (seen := await monitor.next_command())["command"] != "ECHO end":
                    if seen["client_address"] == SOURCE:
                        commands.append(seen["command"])
            harmless = re.compile(rf"PING|(CLIENT|HELLO) .*|EVAL .* [23] {keys.STANDBY} .*", re.DOTALL)
            assert commands
            assert [command for command in commands if not harmless.fullmatch(command)] == [], kind


@pytest.mark.long_simulation
async def test_beside_a_gateway_without_the_flag(site: Site) -> None:
    plain = await site.start("now connected")
    standby = await site.start("standby", *STANDBY)
    await standby.event("standby", waits_for="a gateway without --standby to stop")
    await site.delivers("plain")
    assert await site.redis.get(keys.STANDBY) is None
    assert await plain.stop() == 0
    await site.delivers("standby")
    await Program.start(plain)
    assert await plain.ended() == 1
    assert "another gateway uses this Redis database" in plain.events[-1]["event"]
    assert not any(line["event"] == LOST for line in standby.events)


@pytest.mark.long_simulation
async def test_an_outage_of_redis(tmp_path: Path) -> None:
    """Neither is ready meanwhile. Afterwards one is active, and reports that Redis came back empty."""
    async with replicated(tmp_path, replicas=0) as group, site_on(tmp_path, group.url, group.primary.client) as site:
        first = await site.start("now connected", *STANDBY)
        second = await site.start("standby", *STANDBY)
        pages = [await pages_of(first), await pages_of(second)]
        await group.primary.kill()
        await first.event("standby")
        assert [(await page("/readyz"))[0] for page in pages] == [503, 503]
        await group.primary.start()
        await site.delivers("back")
        metrics = "".join([(await page("/metrics"))[1] for page in pages])
        assert metrics.count("\nrmb_gateway_active 1") == 1
        assert "rmb_gateway_store_rollbacks_total 1" in metrics


@pytest.mark.long_simulation
async def test_a_failover_to_a_replica_that_knows_only_the_former_holder(tmp_path: Path) -> None:
    async with replicated(tmp_path, replicas=1) as group, site_on(tmp_path, group.url, group.primary.client) as site:
        first = await site.start("now connected", *STANDBY)
        second = await site.start("standby", *STANDBY)
        pages = [await pages_of(first), await pages_of(second)]
        group.hold()
        await site.replace(first, second)
        await group.primary.kill()
        await group.promote()
        site.redis = group.primary.client
        os.kill(first.pid, signal.SIGCONT)
        await site.delivers("promoted")
        async with asyncio.timeout(PATIENCE_S):
            while sum([(await page("/metrics"))[1].count("\nrmb_gateway_active 1") for page in pages]) != 1:
                await asyncio.sleep(0.1)
        await site.delivers("settled")
