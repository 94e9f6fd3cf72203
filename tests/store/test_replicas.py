"""Replies wait for replicas: real servers, with replication held back."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from redis import exceptions

from relay.app import RelayApp
from relay.settings.config import RelayConfig
from rmb_peer.commands import backup, dead, restore, status
from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.site_store import open_store
from rmb_peer.queues import keys
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store import replicas
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.backup import BackupScope
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import StoreConnection, pack
from rmb_peer.store.library import open_redis, open_synchronous_redis
from rmb_peer.store.replica_setting import REPLICAS_FIELD, split_replicas, with_replicas
from rmb_peer.store.replicas import MARKER, CannotConfirm, TooFewReplicas, own_marker
from rmb_peer.store.server import ask_server
from rmb_peer.store.slots import slot_of
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.replicated import Replicated, replicated
from tests.support.waiting import until

BOTH = pytest.mark.parametrize("library", [False, True], ids=["own client", "redis-py"])


class Scene:
    def __init__(self, group: Replicated, stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
        self.group, self.stack, self._monkeypatch = group, stack, monkeypatch
        self.admin = group.primary.client

    def confirm_within(self, timeout_s: float) -> None:
        for name in ("CONFIRM_S", "RESTORE_CONFIRM_S"):
            self._monkeypatch.setattr(replicas, name, timeout_s)

    def hold(self) -> None:
        """Hold back replication. Only then is the timeout of a confirmation short."""
        self.group.hold()
        self.confirm_within(0.2)

    def release(self) -> None:
        self.confirm_within(20)
        self.group.release()

    def redis(self, login: str = "", count: int = 1) -> Any:
        redis = open_redis(with_replicas(self.group.url.replace("//", f"//{login}"), count))
        self.stack.push_async_callback(redis.aclose)
        return redis

    def client(self) -> StoreClient:
        client = StoreClient(StoreAddress.of(self.redis()))
        self.stack.push_async_callback(client.close)
        return client

    def caller(self, library: bool) -> Any:
        client = self.client()
        return self.redis().execute_command if library else lambda *command: client.call(command)

    async def calls(self, name: str) -> int:
        return (await self.admin.info("commandstats"))[f"cmdstat_{name}"]["calls"]


@pytest.fixture
async def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    async with replicated(tmp_path) as group, AsyncExitStack() as stack:
        scene = Scene(group, stack, monkeypatch)
        scene.release()
        await ask_server(scene.redis())  # after a full synchronisation, the stream starts up to a second later
        yield scene


@pytest.mark.slow
@BOTH
async def test_no_reply_shows_data_that_the_replica_lacks(scene: Scene, library: bool) -> None:
    write, read = scene.caller(library), scene.caller(library)
    await write("SET", "key", "confirmed")
    assert await scene.group.replicas[0].client.get("key") == await read("GET", "key") == b"confirmed"

    scene.hold()
    with pytest.raises(TooFewReplicas, match=r"only 0 of 1 .* lower --redis-replicas"):
        await write("SET", "key", "in doubt")
    with pytest.raises(TooFewReplicas):
        await read("GET", "key")  # this connection has written nothing unconfirmed
    with pytest.raises(TooFewReplicas):
        await write("SET", "key", "never sent")
    assert await scene.admin.get("key") == b"in doubt"

    scene.release()
    await scene.group.synced()
    assert await read("GET", "key") == b"in doubt"


@pytest.mark.slow
async def test_a_redis_py_pipeline_is_confirmed_even_if_its_last_command_fails(scene: Scene) -> None:
    redis = scene.redis()
    assert await redis.pipeline().set("key", "text").get("key").execute() == [True, b"text"]
    scene.hold()
    with pytest.raises(TooFewReplicas):
        await redis.pipeline(transaction=False).set("other", 1).incr("key").execute(raise_on_error=False)


@pytest.mark.slow
async def test_concurrent_calls_share_a_wait_and_keep_their_order_and_errors(scene: Scene) -> None:
    client = scene.client()
    await client.connect()
    before = await scene.calls("wait")
    calls = [client.call(("INCR", "n")) for _ in range(200)]
    *numbers, error = await asyncio.gather(*calls, client.call(("LPOP", "n")), return_exceptions=True)
    assert numbers == list(range(1, 201))
    assert "WRONGTYPE" in str(error)
    assert await scene.calls("wait") == before + 1


@pytest.mark.slow
async def test_a_popped_entry_is_held_until_the_replica_is_back(scene: Scene) -> None:
    client = scene.client()
    await client.call(("LPUSH", "list", "only copy"))
    scene.hold()
    before = await scene.calls("wait")
    pop = asyncio.create_task(client.call(("BRPOP", "list", 5)))
    while not pop.done() and await scene.calls("wait") < before + 2:
        await asyncio.sleep(0.02)
    assert not pop.done()
    scene.release()
    assert await pop == [b"list", b"only copy"]


@pytest.mark.slow
async def test_a_client_with_a_short_timeout_still_gets_the_reason(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """WAIT ends before the client's timeout. That timer is off here, because on a loaded machine it can still win."""
    monkeypatch.setattr(StoreConnection, "_check_timeout", lambda _: None)
    scene.group.hold()
    client = StoreClient(StoreAddress.of(scene.redis()), answer_s_max=0.5)
    with pytest.raises(TooFewReplicas, match=r"within 0\.4 s"):
        await client.call(("GET", "key"))


@pytest.mark.slow
async def test_closing_ends_held_calls_even_after_all_tasks_were_cancelled(scene: Scene) -> None:
    client = scene.client()
    await client.connect()
    others = asyncio.all_tasks()
    held = client.begin([pack(("BRPOP", "list", 60))])
    await end_tasks(asyncio.all_tasks() - others)
    await client.close()
    with pytest.raises(exceptions.ConnectionError, match="closed by the client"):
        held.result()


@pytest.mark.slow
async def test_subscriptions_and_inspection_need_no_replica(scene: Scene) -> None:
    scene.hold()
    async with scene.redis().pubsub() as listener:
        await listener.subscribe("news")
        await listener.get_message(timeout=60)
        await scene.admin.publish("news", "text")
        assert (await listener.get_message(timeout=60))["data"] == b"text"
    with open_synchronous_redis(with_replicas(scene.group.primary.url, 1), answer_s_max=60) as blocking:
        assert blocking.set("key", 1)


@pytest.mark.slow
async def test_a_full_server_can_be_drained_and_still_waits(scene: Scene) -> None:
    client = scene.client()
    await client.call(("SET", "key", "text"))
    await scene.admin.config_set("maxmemory", 1)
    assert await client.call(("DEL", "key")) == 1
    scene.hold()
    with pytest.raises(TooFewReplicas):
        await client.call(("GET", "key"))


@pytest.mark.ci_rows("blocking")
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["own client", "redis-py", "blocking"])
async def test_a_full_server_without_the_marker_confirms_the_writes_of_others(scene: Scene, kind: str) -> None:
    def check() -> None:
        with open_synchronous_redis(scene.group.primary.url, answer_s_max=60) as blocking:
            if problem := replicas.replica_problem(blocking, 1):
                raise TooFewReplicas(problem)

    call = scene.caller(kind == "redis-py")

    async def read() -> None:
        await (asyncio.to_thread(check) if kind == "blocking" else call("GET", "key"))

    await read()
    scene.hold()
    await scene.admin.set("key", "only on the primary")
    await scene.admin.config_set("maxmemory", 1)
    await scene.admin.delete(MARKER)
    with pytest.raises(TooFewReplicas):
        await read()

    scene.release()
    await scene.admin.delete(MARKER)
    await read()  # so the server can still be drained
    assert await scene.group.replicas[0].client.get("key") == b"only on the primary"
    assert await scene.admin.ttl(MARKER) > 0


@pytest.mark.slow
async def test_a_denied_wait_is_a_clear_error_and_never_passes_for_no_effect(scene: Scene) -> None:
    await scene.admin.execute_command("ACL SETUSER few on >secret ~* +@all")
    client = StoreClient(StoreAddress.of(scene.redis("few:secret@")))
    scene.stack.push_async_callback(client.close)
    await client.connect()
    await scene.admin.execute_command("ACL SETUSER few -wait")
    with pytest.raises(exceptions.ConnectionError, match="needs the command WAIT"):
        await client.call(("SET", "key", 1))
    with pytest.raises(CannotConfirm, match="needs the command WAIT"):
        await ask_server(scene.redis("few:secret@"))


@pytest.mark.slow
async def test_startup_warns_of_replicas_that_nobody_waits_for_and_waits_for_missing_ones(
    scene: Scene, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    await ask_server(scene.redis())
    assert not caplog.messages
    await ask_server(scene.redis(count=0))
    assert "has 1 replica and none must confirm" in caplog.text

    scene.hold()
    start = asyncio.create_task(ask_server(scene.redis()))
    while not start.done() and "waiting for it" not in caplog.text:
        await asyncio.sleep(0.02)
    assert not start.done()
    scene.release()
    assert (await start).replicas == 1


@pytest.mark.release
async def test_a_gateway_starts_although_the_replica_stalls_at_any_check(
    scene: Scene, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first start meets a stall at its first confirmation, the second at its second, and so on."""
    confirm, confirmations, stalls_at = replicas.Confirmation.confirm, 0, 0

    async def stalling(confirmation: replicas.Confirmation) -> None:
        nonlocal confirmations
        confirmations += 1
        if confirmations == stalls_at:
            scene.group.hold()
            scene.confirm_within(0.001)
        try:
            await confirm(confirmation)
        finally:
            scene.release()

    monkeypatch.setattr(replicas.Confirmation, "confirm", stalling)
    monkeypatch.setattr("rmb_peer.store.server.RETRY_S_FIRST", 0.001)
    await scene.admin.config_set("hz", 200)  # WAIT times out at the next tick
    config = GatewayConfig(redis=with_replicas(scene.group.url, 1))
    while confirmations >= stalls_at:
        confirmations, stalls_at = 0, stalls_at + 1
        await scene.admin.flushall()
        caplog.clear()
        async with open_store(config, asyncio.Event(), None):
            assert ("Redis has too few replicas" in caplog.text) == (confirmations >= stalls_at)
    assert stalls_at > 5


@pytest.mark.ci_rows("3")
@pytest.mark.slow
@pytest.mark.parametrize("fails_at", [3, 12])
async def test_a_relay_waits_if_the_primary_is_lost_during_its_startup(
    scene: Scene, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, fails_at: int
) -> None:
    """From one of its confirmations on, the primary is a replica, until the relay has noticed that."""
    confirm, confirmations = replicas.Confirmation.confirm, 0

    async def demoting(confirmation: replicas.Confirmation) -> None:
        nonlocal confirmations
        confirmations += 1
        if confirmations == fails_at:
            await scene.admin.execute_command("REPLICAOF", "127.0.0.1", server_port())
        await confirm(confirmation)

    monkeypatch.setattr(replicas.Confirmation, "confirm", demoting)
    monkeypatch.setattr("relay.redis_setup.FAILOVER_POLL_S", 0.01)
    monkeypatch.setattr("rmb_peer.store.library.REPEAT_S_MAX", 0.001)
    url = with_replicas(scene.group.url, 1)
    config = RelayConfig(
        redis_url=url, listen_host="127.0.0.1", listen_port=0, domains=("relay.test",), registry="hosted"
    )
    start = asyncio.create_task(RelayApp(config).__aenter__())
    await until(lambda: start.done() or "waiting for a failover" in caplog.text)
    assert not start.done()
    await scene.admin.execute_command("REPLICAOF", "NO", "ONE")
    await (await start).__aexit__()


@pytest.mark.slow
async def test_doctor_reports_replicas_and_a_backup_leaves_out_the_marker(scene: Scene) -> None:
    def verdicts(count: int) -> list[str]:
        findings = examine_store(GatewayConfig(redis=with_replicas(scene.group.primary.url, count)))
        return [finding.result for finding in findings if finding.what == "replicas"]

    assert await asyncio.to_thread(verdicts, 0) == ["warning"]
    assert await asyncio.to_thread(verdicts, 1) == ["ok"]
    scene.confirm_within(0.2)
    assert await asyncio.to_thread(verdicts, 2) == ["wrong"]
    with open_synchronous_redis(scene.group.primary.url, answer_s_max=60) as blocking:
        assert blocking.exists(MARKER)
        assert not list(BackupScope("gateway", "rmb:format").keys(blocking))


@pytest.mark.slow
async def test_without_its_replica_a_gateway_is_not_reported_as_stopped(scene: Scene) -> None:
    """A gateway keeps no connection to such a Redis, so nothing shows whether it runs."""
    url = scene.group.primary.url
    await scene.admin.hset(keys.STATUS, REPLICAS_FIELD, 1)
    scene.hold()
    ended = await run_here(status.main, "--redis", url)
    assert ended.code == status.EXIT_STORE_REFUSES
    assert b"not running" not in ended.out and b"start it" not in ended.out
    found = await asyncio.to_thread(lambda: list(examine_store(GatewayConfig(redis=with_replicas(url, 1)))))
    assert not any("start the gateway" in finding.advice for finding in found)
    assert any("also on the replicas" in str(finding) for finding in found if finding.what == "disk")


@pytest.mark.slow
async def test_commands_that_repair_report_missing_replicas(scene: Scene, tmp_path: Path) -> None:
    """They do their work anyway. `dead` also learns the number of replicas from the gateway's status."""
    url, file = scene.group.primary.url, str(tmp_path / "backup")
    for _ in range(2):
        await scene.admin.xadd(keys.DEAD, {"kind": "request", "raw": "{}"})
    await scene.admin.hset(keys.STATUS, REPLICAS_FIELD, 1)
    assert (await run_here(backup.main, file, "--redis", url, "--pause-s", "60")).code == 0
    assert (await run_here(restore.main, file, "--redis", f"{url}/1?replicas=1")).code == 0
    assert (await run_here(dead.main, "purge", "--all", "--redis", f"{url}/1")).code == 0

    scene.hold()
    for ended in (
        await run_here(dead.main, "retry", "--all", "--redis", url),
        await run_here(restore.main, file, "--redis", f"{url}/2?replicas=1"),
    ):
        assert ended.code == 1
        assert "a failover can undo it: only 0 of 1 required replicas" in ended.err
    assert await scene.admin.llen(keys.LOCAL_REQUESTS) == 2


def test_the_warning_compares_the_numbers() -> None:
    assert "has 2 replicas and only 1 must confirm" in str(replicas.replica_warning(2, 1))
    assert replicas.replica_warning(2, 2) is None
    assert replicas.replica_warning(0, 0) is None


def test_a_cluster_server_gets_a_marker_in_a_slot_that_it_keeps() -> None:
    other = b"b 10.0.0.2:1@2 master - 0 0 2 connected 9-16383\n"
    own = b"a 10.0.0.1:1@2 myself,master - 0 0 1 connected"
    marker = own_marker(other + own + b" 6-7 [6->-b] [9-<-b]\n")
    assert marker is not None
    assert marker.startswith(MARKER)
    assert slot_of(marker) == 7
    assert own_marker(other + own + b" [9-<-b]\n") is None


def test_the_setting_is_carried_in_the_url() -> None:
    assert with_replicas("valkey://:a?b@host/1?db=2&replicas=1", 2) == "redis://:a%3Fb@host/1?db=2&replicas=2"
    assert with_replicas("redis://host?replicas=1", 0) == "redis://host?replicas=0"
    assert with_replicas("embedded", 0) == "embedded"
    assert split_replicas("unix:///run/redis?replicas=1&db=3") == ("unix:///run/redis?db=3", 1)
    assert StoreAddress.of(open_redis("redis+sentinel://host/main?replicas=2")).replicas == 2
    with pytest.raises(ValueError, match="embedded Redis has no replicas"):
        with_replicas("embedded:6400", 1)


@pytest.mark.parametrize("value", ["", "-1", "all", "17", "1.5"])
def test_an_invalid_number_is_rejected(value: str) -> None:
    with pytest.raises(ValueError, match="number of replicas must be from 0 to 16"):
        open_redis(f"redis://host?replicas={value}")
