"""At the start of a `--durable` receiver, JetStream's response waits behind all stored messages."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import nats.errors
import pytest
from nats.js.client import JetStreamContext
from nats.js.kv import KeyValue
from nats.js.manager import JetStreamManager

from rmb_peer.remaphore import backlog, durable, links, timeouts
from rmb_peer.remaphore.backlog import BacklogClient
from rmb_peer.remaphore.core.filters import Filter
from rmb_peer.remaphore.core.quorum import Quorum, group
from rmb_peer.remaphore.intake import Intake
from rmb_peer.remaphore.waiting import WaitOptions, wait
from tests.remaphore.test_durable import Site
from tests.remaphore.test_durable import site as site
from tests.support.remaphore import nats as nats_server
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import NEVER_S, until

pytestmark = pytest.mark.slow


class ThinLink(TcpProxy):
    """Carries 5 kB a second to the client."""

    async def to_client(self, data, connection):
        for start in range(0, len(data), 500):
            connection.client.write(data[start : start + 500])
            await asyncio.sleep(0.1)
        return b""


async def wait_for_a(site, url):
    settings = site.nodes.settings("b")
    quorum = Quorum(group(settings, b"**", ()), "all", None)
    what = WaitOptions(settings, Filter(b"b", b"id"), "remaphore.all", quorum, 0, 0, name="job")
    return await wait(what, links.Dialer([url], ""), site.notes)


@pytest.mark.parametrize("starts_early", [False, True])
async def test_stored_messages_may_take_longer_than_a_response_or_a_pong(site, monkeypatch, starts_early):
    """If the receiver is ready before the messages arrive, its claims wait instead."""
    consumer_info = JetStreamContext.PushSubscription.consumer_info

    async def in_chosen_order(subscription):
        if starts_early:
            return SimpleNamespace(num_pending=0)
        await until(lambda: subscription.delivered)
        return await consumer_info(subscription)

    monkeypatch.setattr(JetStreamContext.PushSubscription, "consumer_info", in_chosen_order)
    await site.send(*(f"{number:03000}" for number in range(25)))
    async with ThinLink(int(site.url.rpartition(":")[2])) as link:
        site.url = f"nats://127.0.0.1:{link.port}"
        await site.receive_one()
    assert list(map(int, site.ran())) == [0]
    assert not [line for line in site.log if "Connection lost" in str(line)]


async def test_a_timeout_just_after_the_last_stored_message_does_not_fetch_them_all_again(site, monkeypatch):
    """The response is then still behind those of earlier attempts."""
    create = KeyValue.create
    arrivals = asyncio.Queue()
    kept = Intake.kept

    def note_arrival(*arguments):
        kept(*arguments)
        arrivals.put_nowait(None)

    async def times_out_behind_a_backlog(*_):
        monkeypatch.setattr(KeyValue, "create", create)
        await site.send("2", "3")
        for _ in range(3):
            await arrivals.get()
        raise nats.errors.TimeoutError

    async def as_backlog_of_two(client, sid, subject, reply, data, headers):
        if reply.startswith(b"$JS.ACK.") and reply.split(b".")[-3] == b"2":  # the consumer's second delivery
            reply = reply.rpartition(b".")[0] + b".1"  # one more follows
        await process(client, sid, subject, reply, data, headers)

    await site.send("1")
    process = BacklogClient._process_msg
    monkeypatch.setattr(BacklogClient, "_process_msg", as_backlog_of_two)
    monkeypatch.setattr(Intake, "kept", note_arrival)
    monkeypatch.setattr(KeyValue, "create", times_out_behind_a_backlog)
    await site.receive_one()
    assert site.ran() == ["1"]
    assert "Waiting for NATS" in str(site.log)
    assert "Connection lost" not in str(site.log)


def report_one_message(monkeypatch, *, is_sent):
    async def consumer_info(*_):
        return SimpleNamespace(num_pending=int(not is_sent), delivered=SimpleNamespace(consumer_seq=int(is_sent)))

    monkeypatch.setattr(JetStreamManager, "consumer_info", consumer_info)


@pytest.mark.parametrize("is_sent", [True, False])
async def test_a_wait_without_time_counts_a_stored_signal_that_is_still_in_transit(site, monkeypatch, is_sent):
    """The server's response that nothing is pending can overtake the messages that it has just sent."""
    report_one_message(monkeypatch, is_sent=is_sent)
    monkeypatch.setattr(backlog, "_PAUSE_S_MAX", 0)
    monkeypatch.setattr(durable, "IN_TRANSIT_S_MAX", NEVER_S if is_sent else 0)  # pending: no limit
    monkeypatch.setattr(timeouts.RunDeadlines, "left_s", lambda *_, **__: 0)
    await site.send("1" * 3000)
    async with ThinLink(int(site.url.rpartition(":")[2])) as link:
        assert await wait_for_a(site, f"nats://127.0.0.1:{link.port}") == 0


async def test_a_wait_that_times_out_in_the_backlog_fails(site, monkeypatch):
    """It needs the whole backlog, which tells it the round of each signal."""
    follow = durable.DurableMessages.follow
    has_arrived = asyncio.Event()

    async def times_out(*_):
        await has_arrived.wait()
        return False

    monkeypatch.setattr(durable.DurableMessages, "follow", lambda *arguments: follow(*arguments[:-1], has_arrived))
    monkeypatch.setattr("rmb_peer.remaphore.waiting.until_ready", times_out)
    await site.send("1")
    assert await wait_for_a(site, site.url) == 1
    assert "stored messages did not arrive in time" in str(site.log)


async def test_a_receiver_starts_although_its_whole_backlog_was_lost(site, monkeypatch):
    """A leaf node can lose its link meanwhile. nats-py notices a gap only after a first message."""
    process = BacklogClient._process_msg
    lost = []

    async def loses_stored(client, sid, subject, reply, data, headers):
        if reply.startswith(b"$JS.ACK."):
            lost.append(subject)
        else:
            await process(client, sid, subject, reply, data, headers)

    monkeypatch.setattr(BacklogClient, "_process_msg", loses_stored)
    report_one_message(monkeypatch, is_sent=True)
    await site.send("1")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(site.receive_one())
        await until(lambda: lost)
        await until(lambda: "Ready" in site.log, timeout_s=4)  # a short `-t` must leave time for live messages
        await site.send("2")
    assert site.ran() == ["1"]


async def test_a_silent_server_still_times_out(site, monkeypatch):
    async def unanswered(*arguments, **options):
        await asyncio.Event().wait()

    monkeypatch.setattr(KeyValue, "watch", unanswered)
    monkeypatch.setattr(durable, "JETSTREAM_S", 1)
    with pytest.raises(links.Unanswered):
        await site.receive_one()


async def test_claims_are_read_in_batches_that_the_link_carries_in_time(site, monkeypatch):
    await site.send(*map(str, range(60)))
    await site.receive_one(name="job")
    read_claim = durable.DurableMessages.read_claim
    link = asyncio.Lock()
    waiting = []
    most = 0

    async def ten_a_second(*arguments):
        nonlocal most
        waiting.append(arguments)
        most = max(most, len(waiting))
        async with link:
            await asyncio.sleep(0.1)
        waiting.remove(arguments)
        return await read_claim(*arguments)

    monkeypatch.setattr(durable.DurableMessages, "read_claim", ten_a_second)
    await site.receive_one(name="job", once=True)
    assert site.ran() == ["0", "1"]
    assert most < 10 * durable.JETSTREAM_S


async def test_a_download_that_stalls_starts_again(site, monkeypatch):
    await site.send("1", "2")
    watch = KeyValue.watch

    async def stalls(*arguments, **options):
        monkeypatch.setattr(KeyValue, "watch", watch)
        await anext(await watch(*arguments, **options))
        raise nats.errors.TimeoutError

    monkeypatch.setattr(KeyValue, "watch", stalls)
    await site.receive_one()
    assert site.ran() == ["1"]


async def test_a_timeout_during_the_download_says_so(site, monkeypatch):
    monkeypatch.setattr(durable.DurableMessages, "follow", lambda *_: asyncio.Event().wait())
    await site.receive_one(timeout_ns=10 * 10**9, exit_code=1)
    assert "stored messages did not arrive in time" in str(site.log)


async def test_a_named_run_reaches_its_message_despite_slow_claims(site, monkeypatch):
    """The timeout has passed, a read of claims times out, and each claim takes longer than the usual extra time."""
    await site.send(*"12345")
    for _ in range(4):
        await site.receive_one(name="job", once=True)
    read_claim = durable.DurableMessages.read_claim
    create = KeyValue.create

    async def times_out(*arguments):
        monkeypatch.setattr(durable.DurableMessages, "read_claim", read_claim)
        raise links.Unanswered("nats: timeout")

    async def slow(*arguments):
        await asyncio.sleep(3)
        return await create(*arguments)

    monkeypatch.setattr(durable.DurableMessages, "read_claim", times_out)
    monkeypatch.setattr(KeyValue, "create", slow)
    monkeypatch.setattr(timeouts.RunDeadlines, "connect_s", None)
    await site.receive_one(name="job", once=True, timeout_ns=1)
    assert site.ran() == list("12345")


class DropsSlowConsumers(TcpProxy):
    """Ends a connection at its pushed message number `cut_at`, as NATS ends one that does not read them in time."""

    def __init__(self, target, cut_at=3, cuts_max=1000):
        super().__init__(target)
        self.pushed = Counter()
        self.cuts = 0
        self.cut_at = cut_at
        self.cuts_max = cuts_max

    async def to_client(self, data, connection):
        first, *rest = data.split(b" $JS.ACK.")
        room = self.cut_at - self.pushed[connection]
        self.pushed[connection] += len(rest)
        if len(rest) < room or self.cuts == self.cuts_max:
            return data
        self.cuts += 1
        connection.client.write(b" $JS.ACK.".join([first, *rest[: room - 1]]))
        connection.client.close()
        raise ConnectionError


@pytest.mark.parametrize("cut_at", [1, 3])
async def test_after_a_lost_backlog_the_messages_are_pulled_and_the_watcher_begins_behind_them(site, cut_at):
    await site.send(*map(str, range(30)))
    async with DropsSlowConsumers(int(site.url.rpartition(":")[2]), cut_at) as link:
        site.url = f"nats://127.0.0.1:{link.port}"
        for _ in range(2):
            await site.receive_one()
    assert (site.ran(), link.cuts) == (["0", "1"], 2)


async def test_without_the_permission_to_pull_the_messages_are_pushed_again(site, tmp_path):
    (folder := tmp_path / "denied").mkdir()
    user = '{user: u, password: p, permissions: {publish: {deny: "$JS.API.STREAM.MSG.GET.>"}}}'
    async with nats_server(folder, f"authorization {{users: [{user}]}}") as server:
        denied = Site(folder, server.url.replace("//", "//u:p@"))
        async with await nats.connect(denied.url) as client:  # so that claims can be read without that permission
            await client.jetstream().create_key_value(bucket="remaphore-remaphore-kept", direct=True)
        await denied.send(*map(str, range(30)))
        async with DropsSlowConsumers(int(server.url.rpartition(":")[2]), cuts_max=1) as link:
            assert await wait_for_a(denied, f"nats://u:p@127.0.0.1:{link.port}") == 0
    assert "all at once" in str(denied.log)


@pytest.mark.parametrize("is_sent", [True, False])
async def test_a_wait_pulls_a_signal_that_its_watcher_never_gets(site, monkeypatch, is_sent):
    process = BacklogClient._process_msg

    async def loses_stored(client, sid, subject, reply, data, headers):
        if not reply.startswith(b"$JS.ACK."):
            await process(client, sid, subject, reply, data, headers)

    monkeypatch.setattr(BacklogClient, "_process_msg", loses_stored)
    monkeypatch.setattr(durable, "SILENT_S", 0.1)
    report_one_message(monkeypatch, is_sent=is_sent)
    await site.send("1")
    assert await wait_for_a(site, site.url) == 0
