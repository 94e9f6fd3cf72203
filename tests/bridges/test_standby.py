"""Bridges that share an identity: one is active, and another takes over when it stops, dies or freezes."""

import asyncio
import json
import signal
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.configuration.bucket_settings import BucketSettings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.preflight import check_configuration
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.core.object_requests import BYTES
from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.failover.standby import Standby
from rmb_peer.bridges.failover.takeover_notice import OpenRequests
from rmb_peer.bridges.health import health, readiness
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.bridges.s3.store import S3Store
from rmb_peer.bridges.state.former_stores import LeftInNats, TakingOver, left_in
from rmb_peer.bridges.state.positions import KEY, LEASE_KEY, STATUS
from rmb_peer.commands import bridge as command
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.discovered import DiscoveredRegistry
from rmb_peer.registry.known_twins import KNOWN_TWINS
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.fence import state_key
from rmb_peer.store.fenced_lease import RedisLease
from rmb_peer.store.library import AWAY, open_redis
from tests.support.bridge_programs import running
from tests.support.nats import connected, nats_server
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.scripted_streams import SavedPositions
from tests.support.services import valkey
from tests.support.standby_bridges import standby_sites
from tests.support.waiting import until

OFFLINE = BridgeSettings(standby=True, redis=f"redis://127.0.0.1:{CLOSED}", relays=(f"ws://127.0.0.1:{CLOSED}",))
IDENTITY = Identity.from_mini(b"1" * 32, "ed25519", bytes)


def test_without_a_shared_server_the_error_says_what_to_set():
    for check in (check_configuration, lambda settings: BridgeProcess(settings, IDENTITY, names=None)):
        with pytest.raises(BadSetting, match=r"set `redis`.*or `server` in \[bridge.nats\]"):
            check(BridgeSettings(standby=True))


async def test_a_standby_without_its_redis_is_not_ready_and_keeps_its_directory(tmp_path):
    settings = replace(OFFLINE, data=tmp_path)
    async with running(settings, 1) as bridge:
        await until(lambda: "cannot check the lease" in bridge.status()["lease_error"])
        assert (readiness(bridge.status())[0], health(bridge.status())[0]) == (503, 500)
        with pytest.raises(OtherError, match="give each process its own"):
            await BridgeProcess(settings, IDENTITY, names=None).run()


@pytest.mark.slow
async def test_redis_rejects_the_positions_of_a_former_holder(tmp_path):
    """And a change log is kept across a restart, but not after another process was active."""
    log = tmp_path / "a" / "objects" / "published.sqlite"
    log.parent.mkdir(parents=True)
    log.touch()
    async with valkey(tmp_path / "valkey") as (server, redis):

        async def hold(name, work):
            stop, settings = asyncio.Event(), replace(OFFLINE, redis=server.url, data=tmp_path / name)

            async def once(term):
                await work(term)
                stop.set()

            await Standby(lambda: settings, b"").run(stop, once, dict)

        async def replaced(term):
            assert log.exists()
            # As if it had expired during a pause. With its own epoch, the next renewal would get the lease back.
            await redis.pipeline().delete(LEASE_KEY).hincrby(state_key(LEASE_KEY), "epoch").execute()
            await hold("b", lambda term: term.positions.save("p", "new"))
            with pytest.raises(AWAY):
                await term.positions.save("p", "old")
            await term.lost
            assert not term.is_held()

        await hold("a", lambda term: term.positions.save("p", "first"))
        await hold("a", replaced)
        assert await redis.hget("rmb:bridge:positions", "p") == b"new"
        await hold("a", lambda term: asyncio.sleep(0))
        assert not log.exists()


@pytest.mark.slow
@pytest.mark.parametrize("lease", ["redis", "nats"])
async def test_a_change_log_is_discarded_if_the_server_has_forgotten_who_was_active(tmp_path, lease):
    log = tmp_path / "a" / "objects" / "published.sqlite"
    log.parent.mkdir(parents=True)
    log.touch()

    async def is_kept(**server):
        stop, settings = asyncio.Event(), replace(OFFLINE, data=tmp_path / "a", **server)

        async def once(term):
            stop.set()

        await Standby(lambda: settings, b"a").run(stop, once, dict)
        return log.exists()

    for folder, expected in (("first", True), ("empty", False)):
        if lease == "redis":
            async with valkey(tmp_path / folder) as (server, _):
                assert await is_kept(redis=server.url) == expected
        else:
            (tmp_path / folder).mkdir()
            async with nats_server(tmp_path / folder) as server:
                assert await is_kept(redis=None, nats=NatsLogin((server.url,))) == expected


@pytest.mark.slow
async def test_positions_in_nats_follow_each_change_of_key(tmp_path):
    """Whichever process starts first, also a new one, and also with a key that was used before."""
    terms = [("a", b"root"), ("b", b"root"), ("a", b"working"), ("c", b"working"), ("a", b"root")]
    found = []

    async def once(stop, term):
        found.append(await term.positions.load("p"))
        await term.positions.save("p", str(len(found)))
        stop.set()

    async with nats_server(tmp_path) as server:
        for folder, key in terms:
            settings = partial(replace, OFFLINE, data=tmp_path / folder, redis=None, nats=NatsLogin((server.url,)))
            stop = asyncio.Event()
            await Standby(settings, key).run(stop, partial(once, stop), dict)
    assert found == [None, "1", "2", "3", "4"]


@pytest.mark.slow
async def test_redis_rejects_the_pins_of_a_former_holder(tmp_path, monkeypatch):
    """Its late write could replace a pin with an older version, or undo `twin accept`."""
    stores = []
    monkeypatch.setattr(DiscoveredRegistry, "remember", lambda _, known: stores.append(known.under(["registry"])))
    async with valkey(tmp_path / "valkey") as (server, redis), AsyncExitStack() as stack:
        await stack.enter_async_context(running(replace(OFFLINE, redis=server.url, data=tmp_path / "a"), 1))
        known = (await until(lambda: stores))[0]
        await known.note(Twin(7, b"a" * 32, frozenset(), None), None)
        successor = RedisLease(
            StoreAddress.of(open_redis(server.url)), LEASE_KEY, "rmb-bridge-", report=dict, lease_s=600
        )
        stack.push_async_callback(successor.close)
        await redis.pipeline().delete(LEASE_KEY).hincrby(state_key(LEASE_KEY), "epoch").execute()
        assert await successor.take()
        await known.note(Twin(8, b"b" * 32, frozenset(), None), None)
        assert await redis.hkeys(KNOWN_TWINS) == [b"7 registry"]


async def test_a_request_for_a_bucket_during_startup_is_not_an_unknown_command():
    bridge = BridgeProcess(
        BridgeSettings(buckets=BucketSettings(S3Login(f"http://127.0.0.1:{CLOSED}"))), IDENTITY, names=None
    )
    with pytest.raises(ErrorAnswer, match="is starting"):
        await bridge._handle_request(2, BYTES, b"")


async def test_a_request_for_a_bucket_during_shutdown_is_told_so():
    bridge, store = (
        BridgeProcess(BridgeSettings(), IDENTITY, names=None),
        S3Store(S3Login(f"http://127.0.0.1:{CLOSED}", access_key="a", secret_key="b")),
    )

    async def answer(*_):
        await bridge._close_entries()
        return await store.read("bucket", "key", "etag", 0, 1)

    bridge._streams = SimpleNamespace(close=partial(asyncio.sleep, 0))
    server = SimpleNamespace(end_polls=lambda: None)
    bridge._buckets = SimpleNamespace(commands=[BYTES], answer=answer, close=store.close, server=server)
    for _ in ("in progress", "new"):
        with pytest.raises(ErrorAnswer, match="is stopping"):
            await bridge._handle_request(2, BYTES, b"")


async def test_a_notice_fails_only_the_requests_to_its_sender():
    release = asyncio.Event()

    async def ask(*_):
        await release.wait()
        return b"response"

    requests = OpenRequests(ask)
    first, other = (asyncio.create_task(requests.ask(peer, "c", b"", 1)) for peer in (1, 2))
    await asyncio.sleep(0)
    requests.abandon(1)
    requests.abandon(1)
    with pytest.raises(OtherError, match="has taken over"):
        await first
    release.set()
    assert await other == b"response"


async def status_of(side, bridge, *flags):
    return await run_here(
        command.main, "status", "--config", str(side.folder / "gateway.toml"), "--data", str(bridge.data), *flags
    )


@pytest.mark.release
async def test_a_frozen_subscriber_is_replaced_and_changes_nothing(tmp_path):
    """The target forgets message ids after 0.1 s, so they cannot hide a second write."""
    async with standby_sites(tmp_path, ("nats", "redis")) as sites:
        side = sites.subscriber
        config = (await side.connection.api("STREAM.INFO.PLANT"))["config"]
        await side.connection.api("STREAM.UPDATE.PLANT", config | {"duplicate_window": 100_000_000})
        _, old = await asyncio.gather(sites.start(sites.publisher, "active"), sites.start(side, "active", lease_s=10))
        new = await sites.start(side, "standby", lease_s=10)
        await sites.replicate()
        assert "bridge_active 0" in (await new.page("/metrics"))[1]

        async def is_healthy_standby():  # its status is saved periodically, and shows a stall of Redis as an error
            shown = await status_of(side, new)
            return ((await new.page("/health"))[0], shown.code, shown.out.split(b",")[0]) == (200, 0, b"standby")

        await until(is_healthy_standby)
        first = json.loads((await status_of(side, old, "--json")).out)

        old.process.send_signal(signal.SIGSTOP)  # the response with the next messages waits in its socket
        await sites.replicate()
        old.process.send_signal(signal.SIGCONT)
        await old.becomes("standby")
        await sites.replicate()
        second = json.loads((await status_of(side, new, "--json")).out)
        assert (second["role"], second["pid"]) == ("active", new.process.pid)
        assert second["epoch"] > first["epoch"]

        new.process.terminate()
        assert await new.process.wait() == 0
        await sites.replicate()
        assert "bridge_takeovers_total 2" in (await old.page("/metrics"))[1]
        assert await sites.stored() == list(range(1, sites.sent + 1))
        assert "Traceback" not in old.log + new.log


@pytest.mark.long_simulation
@pytest.mark.parametrize("lease", ["redis", "nats"])
@pytest.mark.parametrize("role", ["publisher", "subscriber"])
async def test_faults_under_load_store_each_message_once(tmp_path, lease, role):
    async with standby_sites(tmp_path, (lease, lease)) as sites:
        side, other = (sites.publisher, sites.subscriber)[:: 1 if role == "publisher" else -1]
        _, active = await asyncio.gather(sites.start(other, "active"), sites.start(side, "active"))
        standby = await sites.start(side, "standby")
        for fault in (signal.SIGSTOP, signal.SIGTERM, signal.SIGKILL):
            await sites.replicate()
            await sites.send(500)
            active.process.send_signal(fault)
            await sites.replicate(500)
            await standby.becomes("active")
            if fault == signal.SIGSTOP:
                active.process.send_signal(signal.SIGCONT)
                active, standby = standby, await active.becomes("standby")
            else:
                assert "Traceback" not in active.log
                active, standby = standby, await sites.start(side, "standby")
        await sites.replicate()
        assert await sites.stored() == list(range(1, sites.sent + 1))


@pytest.mark.slow
@pytest.mark.parametrize("was_running", [False, True])
async def test_positions_outlive_a_redis_that_goes_back(tmp_path, was_running):
    loaded = []
    async with valkey(tmp_path / "valkey") as (server, redis):
        settings = replace(OFFLINE, redis=server.url, data=tmp_path / "a")

        async def once(stop, term):
            loaded.append(Progress.from_text(await term.positions.load("p")).position.sequence)
            await term.positions.save("p", Progress(Position(1, 5)).to_text())
            stop.set()

        for _ in range(2):
            status = json.dumps({"time_s": int(was_running)})
            await redis.hset(KEY, mapping={"p": Progress(Position(1, 2)).to_text(), STATUS: status})
            stop = asyncio.Event()
            await Standby(lambda: settings, b"a").run(stop, partial(once, stop), dict)
    assert loaded == [2, 5]


async def in_a_term(settings, work):
    """Return the result of `work`, which gets the positions of one term."""
    stop = asyncio.Event()
    results = []

    async def once(term):
        results.append(await work(term.positions))
        stop.set()

    await Standby(lambda: settings, b"a").run(stop, once, dict)
    return results[0]


@pytest.mark.slow
async def test_a_standby_that_was_never_active_lists_the_positions_in_nats(tmp_path):
    """A mirror finds its streams in this way while the publisher is offline."""
    name = "stream 7 Ü"
    async with nats_server(tmp_path) as server:
        first = replace(OFFLINE, redis=None, nats=NatsLogin((server.url,)), data=tmp_path / "a")
        await in_a_term(first, lambda positions: positions.save(name, "[]"))
        assert (await in_a_term(replace(first, data=tmp_path / "b"), lambda positions: positions.load_all()))[
            name
        ] == "[]"
        async with connected(first.nats) as connection:
            without_standby = TakingOver(SavedPositions(), LeftInNats(connection, b"a"))
            assert (await without_standby.load_all())[name] == "[]"


@pytest.mark.slow
async def test_a_waiting_standby_keeps_the_positions_that_redis_loses(tmp_path, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.failover.standby.STATUS_EVERY_S", 0)
    async with valkey(tmp_path / "valkey") as (server, redis):
        active = replace(OFFLINE, redis=server.url, data=tmp_path / "a")
        waiting = []

        async def copied(name):
            return (file := left_in(tmp_path / "b")) and await file.load(name)

        async def work(positions):
            other = replace(active, data=tmp_path / "b")
            waiting.append(asyncio.create_task(in_a_term(other, lambda positions: positions.load("p"))))
            for step, sequence in enumerate((5, 2)):  # the second is that of a snapshot
                await redis.hset(KEY, mapping={"p": Progress(Position(1, sequence)).to_text(), "step": step})
                await until(lambda: copied("step"), equals=str(step))

        try:
            await in_a_term(active, work)
            assert Progress.from_text(await waiting[0]).position.sequence == 5
        finally:
            await end_tasks(waiting)


@pytest.mark.slow
@pytest.mark.parametrize("has_stopped", [False, True])
async def test_positions_in_redis_may_be_outdated_unless_their_bridge_has_stopped(tmp_path, has_stopped):
    async with valkey(tmp_path / "valkey") as (server, redis):
        status = json.dumps({"time_s": 0 if has_stopped else 1})
        await redis.hset(KEY, mapping={"p": Progress(Position(1, 2)).to_text(), STATUS: status})
        settings = replace(OFFLINE, redis=server.url, data=tmp_path / "a")
        text = await in_a_term(settings, lambda positions: positions.load("p"))
    assert Progress.from_text(text).is_restored != has_stopped
