"""A `--durable` receiver runs each message once, through edits, stops, outages and a server's wrong clock."""

import asyncio
import hashlib
import os
import signal
import time
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import nats as nats_library
import pytest
from nats.js.client import JetStreamContext
from nats.js.kv import KeyValue
from nats.js.manager import JetStreamManager

from rmb_peer.remaphore import intake, listening, locking, receiving, sending, timeouts, waiting
from rmb_peer.remaphore.core import subjects, wire
from rmb_peer.remaphore.core.envelopes import MessageDraft, Refused
from rmb_peer.remaphore.core.filters import Filter
from rmb_peer.remaphore.core.quorum import Quorum, group
from rmb_peer.remaphore.core.seen import SeenSet
from rmb_peer.remaphore.durable import DEFAULT_RETENTION_NS
from rmb_peer.remaphore.links import Connection, Dialer, LinkError
from tests.support.remaphore import Nodes, Running, nats
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

BUCKET = "remaphore-remaphore-kept"
DURABLE = "--durable", "--name", "job"
PATIENCE_NS = int(PATIENCE_S * 1e9)


class StoppedAfterOne(receiving.Receiver):
    async def _handle(self, message, encoded):
        if is_handled := await super()._handle(message, encoded):
            self.stop.set()
        return is_handled


class Site:
    def __init__(self, folder, url):
        self.url = url
        self.nodes = Nodes(folder, url, ["a", "b"])
        self.log = []
        self.notes = SimpleNamespace(log=self.log.append, say=self.log.append, log_age=self.log.append)
        self.script = folder / "deploy"
        self.script.write_text(f'#!/bin/sh\necho "$2" >> {folder}/ran\n')
        self.script.chmod(0o755)
        (folder / "ran").touch()

    def ran(self):
        return (self.nodes.folder / "ran").read_text().split()

    async def send(self, *payloads, wants_reply=False, retention_ns=0):
        for payload in payloads:
            draft = MessageDraft(b"b", b"deploy", payload.encode(), wants_reply, b"id")
            outgoing = sending.Outgoing(
                self.nodes.settings("a"), self.nodes.identities["a"], draft, "remaphore.all", retention_ns
            )
            await sending.send(outgoing, Dialer([self.url], ""), PATIENCE_NS, self.notes)

    async def claim_unnamed(self, *marks, words=b"deploy\0\0./deploy"):
        """Claims the first messages, as a receiver without `--name` did up to version 0.10."""
        scope = hashlib.sha256(b"b\0\0remaphore.all\0" + words).digest()
        async with await nats_library.connect(self.url) as client:
            bucket = await client.jetstream().key_value(BUCKET)
            for entry, mark in zip(await bucket.history("m.>"), marks, strict=False):
                await bucket.create(subjects.claim_key(scope, entry.value), mark)

    async def receive_one(
        self, command=("./deploy",), verbs=(b"deploy",), *, once=False, timeout_ns=PATIENCE_NS, exit_code=0, name="job"
    ):
        passing = Filter(b"b", verbs=verbs)
        what = receiving.ReceiveOptions(
            self.nodes.settings("b"), passing, "remaphore.all", once, command, timeout_ns, 0, name=name
        )
        assert await receiving.receive(what, Dialer([self.url], ""), self.notes) == exit_code


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(listening, "AGAIN_S", 0.01)
    monkeypatch.setattr(receiving, "AGAIN_S", 0.01)
    monkeypatch.setattr(receiving, "Receiver", StoppedAfterOne)
    async with nats(tmp_path) as server:
        yield Site(tmp_path, server.url)


async def test_unnamed_claims_count_with_other_verbs_or_another_spelling(site):
    await site.send("1", "2")
    await site.claim_unnamed(b"word /elsewhere", words=b"deploy\0\0" + bytes(site.script))
    await site.receive_one(verbs=(b"deploy", b"undo"))
    await site.receive_one([str(site.script)], name="absolute")
    await site.receive_one(["sh", "deploy"], name="another command")
    assert site.ran() == ["2", "2", "1"]
    assert "has handled in '/elsewhere'" in str(site.log)


@pytest.mark.parametrize("is_absolute", [False, True])
async def test_only_an_absolute_path_gets_the_messages_that_another_directory_took(site, is_absolute):
    await site.send("1", "2")
    await site.claim_unnamed(b"skipped", words=b"deploy\0\0" + bytes(site.script))
    await site.receive_one([str(site.script) if is_absolute else "./deploy"])
    assert site.ran() == (["1"] if is_absolute else ["2"])


@pytest.mark.parametrize("limit", ["WAITING_MAX", "WAITING_BYTES_MAX", "SeenSet"])
async def test_the_limits_for_live_messages_drop_no_stored_one(site, monkeypatch, limit):
    await site.send("1", "2", "3")
    await site.receive_one()
    await site.receive_one()
    if limit == "SeenSet":
        monkeypatch.setattr(intake, limit, lambda limit=1: SeenSet(limit))
    else:
        monkeypatch.setattr(receiving, limit, 1)
    await site.receive_one()
    assert site.ran() == ["1", "2", "3"]


async def test_a_full_queue_makes_room_only_by_dropping_expired_messages(site, monkeypatch):
    monkeypatch.setattr(receiving, "WAITING_MAX", 1)
    await site.send("1", "2", "3")
    site.script.chmod(0o644)
    receiver = asyncio.ensure_future(site.receive_one())
    await until(lambda: "chmod +x" in str(site.log))
    assert "dropped" not in str(site.log)
    time_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + 2 * DEFAULT_RETENTION_NS)
    monkeypatch.setattr(intake, "open_message", lambda _, encoded, __: wire.parse(encoded))
    monkeypatch.setattr(Connection, "publish", AsyncMock())  # only the stored copy arrives
    await site.send("4")
    await until(lambda: "expired" in str(site.log))
    site.script.chmod(0o755)
    await receiver


def test_the_stored_copy_of_a_dropped_live_message_is_accepted_once(tmp_path):
    nodes = Nodes(tmp_path, "nats://unused", ["a", "b"])
    log = []
    accepted = []
    notes = SimpleNamespace(log=log.append)

    def drop(*_):
        raise Refused("full")

    draft = MessageDraft(b"b", b"deploy", b"", False, b"id")
    outgoing = sending.Outgoing(nodes.settings("a"), nodes.identities["a"], draft, "remaphore.all", 0)
    encoded = sending.PendingPublish(outgoing, notes).sign()
    settings = replace(nodes.settings("b"), allow_skew_ns=PATIENCE_NS)
    checks = intake.Intake(settings, Filter(b"b"), notes, drop, accept_stored=lambda *both: accepted.append(both))
    for _ in range(2):
        checks.arrived(encoded)
        checks.kept(encoded, time.time_ns(), DEFAULT_RETENTION_NS)
    assert (len(accepted), log) == (1, ["Message error: full"])


async def test_a_background_process_does_not_hold_up_the_receiver(site):
    await site.send("1")
    site.script.write_text(site.script.read_text().replace('echo "$2"', "sleep 600 & echo $!"))
    receiver = asyncio.ensure_future(site.receive_one(timeout_ns=0))
    await until(site.ran)
    try:
        await until(receiver.done)
    finally:
        os.kill(int(site.ran()[0]), signal.SIGKILL)
        await receiver


async def test_a_waiter_for_a_lock_outlasts_a_pause_of_the_server(site, monkeypatch):
    create = KeyValue.create

    async def paused(*_, **__):
        monkeypatch.setattr(KeyValue, "create", create)
        raise nats_library.errors.TimeoutError

    monkeypatch.setattr(KeyValue, "create", paused)
    monkeypatch.setattr(locking, "ASK_AGAIN_S", 0.01)
    what = locking.LockOptions(site.nodes.settings("a"), "job", 60, 0, ["true"])
    lock = locking.Lock(what, Dialer([site.url], ""), site.notes)
    try:
        await lock.acquire()
    finally:
        await lock.close()
    assert lock.revision


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("once", [False, True])
async def test_a_name_alone_identifies_a_receiver(site, once):
    await site.send("1", "2")
    await site.receive_one(name="shop", once=once)
    await site.receive_one(["sh", "deploy"], name="shop", once=once)
    await site.receive_one(name="blog", once=once)
    assert site.ran() == ["1", "2", "1"]


async def test_used_messages_cost_no_attempt_to_claim_them(site, monkeypatch):
    monkeypatch.setattr(receiving, "CLAIMS_PER_READ", 2, raising=False)
    await site.send("1", "2", "3", "4")
    for _ in range(3):
        await site.receive_one()
    create = AsyncMock(side_effect=KeyValue.create)
    monkeypatch.setattr(KeyValue, "create", lambda *arguments: create(*arguments))
    await site.receive_one()
    assert site.ran() == ["1", "2", "3", "4"]
    assert len({call.args[1].rpartition(".")[2] for call in create.await_args_list}) == 1


async def test_a_live_message_does_not_overtake_stored_ones_at_the_start(site, monkeypatch):
    await site.send("1")
    watch = KeyValue.watch

    async def late(*arguments, **options):
        await site.send("2")
        return await watch(*arguments, **options)

    monkeypatch.setattr(KeyValue, "watch", late)
    await site.receive_one()
    assert site.ran() == ["1"]


@pytest.mark.parametrize("retention_ns", [0, None])
async def test_a_live_message_does_not_overtake_those_that_a_stalled_watcher_missed(site, monkeypatch, retention_ns):
    """As behind a leaf node whose uplink was cut: the connection stays, but the server has dropped the consumer."""
    receiver = await (await site.nodes.start("b", *DURABLE, "-v", "deploy", str(site.script))).ready()
    try:
        async with await nats_library.connect(site.url) as client:
            (consumer,) = await client.jetstream().consumers_info(f"KV_{BUCKET}")
            await client.jetstream().delete_consumer(f"KV_{BUCKET}", consumer.name)
        with monkeypatch.context() as cut:
            cut.setattr(Connection, "publish", AsyncMock())
            await site.send("1", "2")
        await site.send("3", retention_ns=retention_ns)
        await until(lambda: "3" in site.ran())
        assert site.ran() == ["1", "2", "3"]
    finally:
        await receiver.kill()


async def test_a_receiver_that_may_only_read_keys_directly_still_gets_live_messages(tmp_path):
    user = '{user: u, password: p, permissions: {publish: {deny: "$JS.API.STREAM.MSG.GET.>"}}}'
    async with nats(tmp_path, f"authorization {{users: [{user}]}}\nno_auth_user: u") as server:
        site = Site(tmp_path, server.url)
        async with await nats_library.connect(site.url) as client:
            await client.jetstream().create_key_value(bucket=BUCKET, direct=True)
        receiver = await (await site.nodes.start("b", *DURABLE, "-v", "deploy", str(site.script))).ready()
        try:
            await site.send("1", "2", retention_ns=None)
            await until(lambda: site.ran() == ["1", "2"])
        finally:
            await receiver.kill()
    assert receiver.err.count("may overtake") == 1


async def test_a_backlog_that_is_too_large_for_the_link_is_named(site, monkeypatch):
    monkeypatch.setattr(JetStreamManager, "consumer_info", AsyncMock(side_effect=nats_library.errors.TimeoutError))
    with pytest.raises(LinkError, match="--retention"):
        await site.receive_one()


async def test_a_new_name_takes_over_the_used_messages_at_the_start(site, monkeypatch):
    await site.send("1", "2", "3")
    await site.claim_unnamed(b"", b"")
    handle = AsyncMock(side_effect=StoppedAfterOne._handle_once)
    monkeypatch.setattr(StoppedAfterOne, "_handle_once", lambda *arguments: handle(*arguments))
    await site.receive_one(name="shop")
    assert (site.ran(), handle.await_count) == (["3"], 1)


async def test_getting_a_name_repeats_nothing_and_another_host_is_reported(site, monkeypatch):
    await site.send("1", "2", "3")
    await site.claim_unnamed(b"word " + bytes(site.script.parent))
    await site.receive_one(name="shop")
    assert "Skipping" not in str(site.log)
    monkeypatch.setattr("socket.gethostname", lambda: "another")
    await site.receive_one(["sh", "deploy"], name="shop")
    assert site.ran() == ["2", "3"]
    assert "Skipping" in str(site.log)


@pytest.mark.parametrize("wants_reply", [False, True])
async def test_with_a_name_the_timeout_waits_for_the_command_but_not_its_children(site, monkeypatch, wants_reply):
    await site.send("1", wants_reply=wants_reply)
    script = "touch begun; until [ -e go ]; do sleep 0.01; done; sleep 600 & echo $! > ran"
    run = receiving.execute.run

    async def timed_out(argv, environment, limit, stop, **options):
        running = asyncio.ensure_future(run(argv, environment, limit, stop, **options))
        stop.set()
        await until(site.script.with_name("begun").exists)
        site.script.with_name("go").touch()
        return await running

    monkeypatch.setattr(receiving.execute, "run", timed_out)
    await asyncio.wait_for(site.receive_one(["sh", "-c", script], name="shop"), PATIENCE_S)
    os.kill(int(site.ran()[0]), signal.SIGKILL)


async def test_a_named_wait_that_is_stopped_gives_its_signal_back(site, monkeypatch, request):
    request.addfinalizer(partial(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.SIG_DFL)))
    await site.send("1")
    create = KeyValue.create

    async def stopped(*arguments):
        monkeypatch.setattr(KeyValue, "create", create)
        for _ in ("sent to the group", "forwarded by a wrapper"):
            signal.getsignal(signal.SIGTERM)(signal.SIGTERM, None)
        await create(*arguments)

    raised = []
    monkeypatch.setattr(KeyValue, "create", stopped)
    monkeypatch.setattr(signal, "raise_signal", raised.append)
    await site.receive_one((), once=True, name="shop", exit_code=1)
    await site.receive_one(once=True, name="shop")
    assert (site.ran(), raised) == (["1"], [signal.SIGTERM])


async def test_a_named_barrier_opens_once_for_each_signal(site, monkeypatch, capfd):
    monkeypatch.setattr(timeouts.RunDeadlines, "left_s", lambda *_, **__: 0)
    settings = site.nodes.settings("b")
    await site.send("1", "2")
    for name, code in (("start", 0), ("start", 0), ("start", 1), ("other", 0)):
        quorum = Quorum(group(settings, b"**", ()), "all", None)
        what = waiting.WaitOptions(settings, Filter(b"b", b"id"), "remaphore.all", quorum, 0, 0, name=name)
        assert await waiting.wait(what, Dialer([site.url], ""), site.notes) == code
    assert capfd.readouterr().out.split() == ["a,1", "a,2", "a,1"]


@pytest.mark.release
async def test_messages_wait_for_a_command_that_cannot_start(site):
    await site.send("1", "no\0argument", "2")
    site.script.chmod(0o644)
    for is_repaired in (False, True):
        receiver = await site.nodes.start("b", *DURABLE, "-v", "deploy", str(site.script))
        try:
            await receiver.says("chmod +x")
            if is_repaired:
                site.script.chmod(0o755)
                await until(lambda: site.ran() == ["1", "2"])
        finally:
            await receiver.kill(signal.SIGTERM)


async def test_a_second_stop_does_not_wait_for_the_command(site):
    await site.send("1")
    ended = await site.nodes.run("b", *DURABLE, "-v", "deploy", "sh", "-c", "while kill $PPID; do sleep 0.1; done")
    assert (ended.code, "Exec" in ended.err) == (-signal.SIGTERM, False)


@pytest.mark.release
async def test_sigterm_lets_the_command_finish(site):
    await site.send("1", "2")
    site.script.write_text(site.script.read_text().replace("echo", "kill $PPID; seq 100000 && echo"))
    for expected in (["1"], ["1", "2"]):
        ended = await site.nodes.run("b", *DURABLE, "-v", "deploy", str(site.script))
        assert (ended.code, site.ran()) == (-signal.SIGTERM, expected)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_a_signal_during_an_unconfirmed_claim_loses_nothing(site, monkeypatch, request, number):
    request.addfinalizer(partial(signal.signal, number, signal.signal(number, signal.SIG_DFL)))
    await site.send("1")
    create = KeyValue.create
    raised = []

    async def unconfirmed(*arguments):
        monkeypatch.setattr(KeyValue, "create", create)
        await create(*arguments)
        signal.getsignal(number)(number, None)
        raise nats_library.errors.TimeoutError

    monkeypatch.setattr(KeyValue, "create", unconfirmed)
    monkeypatch.setattr(signal, "raise_signal", raised.append)
    await site.receive_one()
    assert (site.ran(), raised) == (["1"], [number])


async def test_an_unconfirmed_claim_and_an_offline_bucket_lose_nothing(site, monkeypatch):
    await site.send("1", "2")
    create = KeyValue.create
    key_value = JetStreamContext.key_value

    async def offline(*_):
        monkeypatch.setattr(JetStreamContext, "key_value", key_value)
        raise nats_library.js.errors.ServerError(description="stream is offline")

    async def unconfirmed(*arguments):
        monkeypatch.setattr(KeyValue, "create", create)
        monkeypatch.setattr(JetStreamContext, "key_value", offline)
        await create(*arguments)
        raise nats_library.errors.TimeoutError

    monkeypatch.setattr(KeyValue, "create", unconfirmed)
    await site.receive_one()
    assert site.ran() == ["1"]
    assert "stream is offline" in str(site.log)


async def test_senders_and_receivers_in_a_cluster_wait_for_a_new_buckets_leader(site, monkeypatch):
    key_value = JetStreamContext.key_value

    async def electing(*_):
        monkeypatch.setattr(JetStreamContext, "key_value", key_value)
        raise nats_library.errors.NoRespondersError

    monkeypatch.setattr(Connection, "is_clustered", True)
    for act in (lambda: site.send("1"), site.receive_one):
        monkeypatch.setattr(JetStreamContext, "key_value", electing)
        await act()
    assert site.ran() == ["1"]


async def fill_bucket(site, *payloads):
    await site.send(*payloads)
    async with await nats_library.connect(site.url) as client:
        info = await client.jetstream().stream_info(f"KV_{BUCKET}")
        await client.jetstream().update_stream(info.config.evolve(max_bytes=info.state.bytes + 1))


async def test_a_full_bucket_gets_room_for_claims_but_not_for_messages(site):
    payloads = [digit * 20_000 for digit in "12"]
    await fill_bucket(site, *payloads)
    for _ in payloads:
        await site.receive_one()
    assert site.ran() == payloads
    with pytest.raises(LinkError, match=r"^JetStream: maximum bytes exceeded"):
        await site.send("3")
    checking = await Running.start("check", "-c", str(site.nodes.path("b")))
    assert b"nearly full" in (await checking.end()).out


async def test_a_full_bucket_that_cannot_grow_is_no_outage(site, monkeypatch):
    await fill_bucket(site, "1")
    refusal = nats_library.js.errors.ServerError(description="insufficient storage")
    monkeypatch.setattr(JetStreamContext, "update_stream", AsyncMock(side_effect=refusal))
    with pytest.raises(LinkError, match=r"^JetStream: maximum bytes exceeded"):
        await site.receive_one()


@pytest.mark.parametrize("ahead_s", [-600, 600])
async def test_the_clock_of_the_server_may_be_wrong(site, monkeypatch, ahead_s):
    time_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + ahead_s * 10**9)
    await site.send("1")
    assert "synchronize" in str(site.log)
    await site.receive_one()
    assert site.ran() == ["1"]


async def test_a_finished_run_soon_frees_its_place_in_the_consumer_quota(site, monkeypatch):
    created, add_consumer = [], JetStreamManager.add_consumer

    async def record(*given, **named):
        created.append(await add_consumer(*given, **named))
        return created[-1]

    monkeypatch.setattr(JetStreamManager, "add_consumer", record)
    await site.send("1")
    await site.receive_one()
    what = locking.LockOptions(site.nodes.settings("a"), "nightly", 30, 0, ["true"])
    holder, waiter = (locking.Lock(what, Dialer([site.url], ""), site.notes) for _ in range(2))
    await holder.acquire()
    acquiring = asyncio.create_task(waiter.acquire())
    await until(lambda: len({info.stream_name for info in created}) == 2)
    await holder.release()
    await acquiring
    await asyncio.gather(holder.close(), waiter.close())
    assert all(info.config.inactive_threshold <= 5 for info in created)
