"""JetStream behind a leaf node or in another account, and logins that change while the bridge runs."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from nats.js.api import StreamSource

from rmb_peer.bridges.configuration.fields import Fields
from rmb_peer.bridges.configuration.nats_settings import read_login
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.key_lists import Held
from rmb_peer.bridges.messages.publications import PublicationChecks
from rmb_peer.bridges.nats.connection import NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.history import History
from rmb_peer.bridges.nats.keys import is_intact
from rmb_peer.bridges.nats.login import BadLogin, NatsLogin
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.replicas import from_replica
from rmb_peer.bridges.nats.stamps import find_message, message_at, stamp_at
from rmb_peer.bridges.nats.stream import stream_facts
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.bridges.nats.test_cursor import read_all
from tests.bridges.nats.test_limits import opened
from tests.bridges.test_stores_and_queues import start_side
from tests.support.nats import connected, make_stream, nats_server
from tests.support.nats_login import make_operator
from tests.support.waiting import until


def login_of(**values):
    table = Fields(values)
    return read_login(table, table, servers="server", user="user", file="credentials-file")


async def test_an_api_imported_from_another_account(tmp_path):
    settings = """accounts {
      OWNER { jetstream: enabled, users: [{user: owner, password: p}],
              exports: [{service: "$JS.API.>", response_type: stream}] }
      BRIDGE { users: [{user: bridge, password: p}],
               imports: [{service: {account: OWNER, subject: "$JS.API.>"}, to: "owner.API.>"}] }
    }"""
    async with nats_server(tmp_path, settings) as server, connected(NatsLogin((server.url,), "owner", "p")) as owner:
        await make_stream(owner, "S", "s")
        for size in (1, 900_000, 900_000):
            await owner.request("s", bytes(size))
        login = login_of(**{"server": server.url, "user": "bridge", "password": "p", "api-prefix": "owner.API."})
        async with connected(login) as connection:
            found = await read_all(await opened(connection, "S"))
            assert [(one.subject, len(one.payload)) for one in found] == [("s", 1), ("s", 900_000), ("s", 900_000)]


@pytest.fixture
async def leaf(tmp_path):
    """The hub's JetStream, and a bridge's connection to a leaf node."""
    async with AsyncExitStack() as stack:
        side = await start_side(stack, tmp_path, {"publisher"}, "S", "s", behind_leaf=True)
        yield side.js, await stack.enter_async_context(connected(side.login))


@pytest.mark.slow
@pytest.mark.parametrize("consumers_max", [-1, 1])
async def test_timestamps_of_a_log_are_found_behind_a_leaf_node(leaf, consumers_max):
    """In base64, a large message exceeds the link's `max_payload`. Small ones need no free consumer."""
    hub, connection = leaf
    await hub.add_stream(name="S", subjects=["s"], max_consumers=consumers_max)
    await hub.add_consumer("S", durable_name="other")
    for _ in range(3):
        await hub.publish("s", bytes(850_000 if consumers_max < 0 else 1))
    await hub.delete_msg("S", 2)
    mark = await History(connection, await stream_facts(connection, "S")).first_from(2)
    assert mark == (3, (await stamp_at(connection, "S", 3)).stored_ns)
    assert await stamp_at(connection, "S", 2) is None
    assert await stamp_at(connection, "S", 4) is None


@pytest.mark.slow
async def test_a_lookup_behind_a_leaf_node_gives_an_interest_stream_no_consumer(leaf, monkeypatch):
    hub, connection = leaf
    await hub.add_stream(name="S", subjects=["s"], retention="interest", allow_direct=True)
    await hub.add_consumer("S", durable_name="other")
    await hub.publish("s", b"")
    monkeypatch.delattr("rmb_peer.bridges.nats.cursor.Cursor.open")
    assert await stamp_at(connection, "S", 1)


@pytest.mark.slow
async def test_large_jobs_are_read_unchanged_behind_a_leaf_node(leaf):
    hub, connection = leaf
    await hub.add_stream(name="S", subjects=["s", "other"], retention="workqueue", allow_direct=True)
    large = bytes(connection.max_payload - 1024)
    await hub.publish("s", large, headers={"Nats-Stream": "former", "Nats-Sequence": "7"})
    await hub.publish("other", large)
    await hub.publish("s", large)
    await hub.publish("s", b"")
    assert await PublicationChecks(connection)._check([Publication("s", "S", None, durable=True)]) == {}
    jobs = await read_all(await opened(connection, "S", ("s",)))
    assert [(job.sequence, job.subject, job.headers, job.payload == large) for job in jobs] == [
        (1, "s", ((b"Nats-Stream", b"former"), (b"Nats-Sequence", b"7")), True),
        (3, "s", (), True),
        (4, "s", (), False),
    ]
    assert jobs[2].timestamp_ns == (await message_at(connection, "S", 4)).timestamp_ns
    assert (await stamp_at(connection, "S", 3)).stored_ns == jobs[1].timestamp_ns


@pytest.mark.slow
async def test_a_queue_without_direct_gets_is_rejected_behind_a_leaf_node_unless_its_jobs_are_small(leaf):
    hub, connection = leaf
    queue = {"name": "S", "subjects": ["s"], "retention": "workqueue"}
    await hub.add_stream(**queue)
    publications = [Publication("s", "S", None, durable=True)]
    with pytest.raises(StreamGone, match="nats stream edit S --allow-direct"):
        await PublicationChecks(connection)._check(publications)
    await hub.publish("s", b"job")
    with pytest.raises(StreamGone, match="--allow-direct"):
        await read_all(await opened(connection, "S"))
    await hub.update_stream(**queue, max_msg_size=700_000)
    assert await PublicationChecks(connection)._check(publications) == {}
    assert len(await read_all(await opened(connection, "S"))) == 1


@pytest.mark.slow
async def test_a_large_value_is_checked_behind_a_leaf_node(leaf):
    hub, connection = leaf
    await hub.add_stream(name="S", subjects=["s"], max_msgs_per_subject=5)
    await hub.publish("s", bytes(connection.max_payload))
    assert not await is_intact(connection, "S", "s", Held(1, 1, False))


@pytest.mark.slow
@pytest.mark.parametrize("retention", ["limits", "workqueue"])
async def test_the_leader_corrects_a_lagging_replica_behind_a_leaf_node(leaf, monkeypatch, retention):
    hub, connection = leaf
    await hub.add_stream(name="S", subjects=["s"], retention=retention, allow_direct=True)
    await hub.publish("s", bytes(850_000))
    assert (await find_message(connection, "S", "s")).sequence == 1
    await hub.publish("s", b"")

    async def with_only_the_first(connection, config, subject, after):
        return None if after else await from_replica(connection, config, subject, 0)

    monkeypatch.setattr("rmb_peer.bridges.nats.stamps.from_replica", with_only_the_first)
    for place, after in ((2, None), ("s", 1), ("s", None)):
        assert (await find_message(connection, "S", place, after=after)).sequence == 2
    assert await find_message(connection, "S", 3) is None


@pytest.mark.slow
@pytest.mark.release
async def test_a_nats_mirror_does_not_respond_for_a_queue_behind_a_leaf_node(leaf):
    hub, connection = leaf
    await hub.add_stream(name="S", subjects=["s", "t"], retention="interest", allow_direct=True)
    await hub.add_consumer("S", durable_name="other")
    await hub.add_stream(name="M", mirror=StreamSource("S", filter_subject="t"), mirror_direct=True)

    async def is_mirrored():
        await hub.publish("t", b"")
        return (await hub.stream_info("M")).state.messages

    await hub.publish("s", b"")
    await until(is_mirrored)
    assert {(await find_message(connection, "S", ">", after=0)).sequence for _ in range(40)} == {1}


@pytest.mark.slow
@pytest.mark.release
async def test_a_response_that_a_leaf_node_cannot_carry_names_the_limit(leaf, monkeypatch):
    hub, connection = leaf
    await hub.add_stream(name="S", subjects=["s"])
    await hub.publish("s", bytes(850_000))
    monkeypatch.setattr("rmb_peer.bridges.nats.connection.ANSWER_S_MAX", 0.5)
    with pytest.raises(NatsUnavailable, match="max_payload"):
        await message_at(connection, "S", 1)


async def test_a_domain_without_a_link_names_the_limit_too(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,), domain="hub")) as connection:
        with pytest.raises(NatsUnavailable, match=r"`domain`.*max_payload"):
            await message_at(connection, "S", 1)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"domain": "a", "api_prefix": "b"}, "not both"),
        ({"domain": "a.b"}, "without dots"),
        ({"api_prefix": "a.>"}, "`api-prefix` must be"),
        ({"inbox_prefix": "a b"}, "`inbox-prefix` must be"),
    ],
)
def test_invalid_prefixes(values, words):
    with pytest.raises(BadLogin, match=words):
        NatsLogin(**values).check()


async def test_a_changed_login_is_used_and_an_unchanged_one_keeps_the_connection(tmp_path):
    async with nats_server(tmp_path, "authorization { user: me, password: right }") as server:
        login = NatsLogin((server.url,), "me", "right")
        async with connected(login) as connection:
            client = await connection.client()
            connection.use_login(replace(login))
            assert connection.is_current(client)
            connection.use_login(replace(login, password="wrong"))
            await until(lambda: "uthorization" in connection.last_error)
            with pytest.raises(NatsUnavailable):
                await connection.api("INFO")
            connection.use_login(login)
            await until(connection.up.is_set)
            assert connection.last_error == ""


async def test_a_credentials_file_is_read_again(tmp_path):
    operator, path = make_operator(), tmp_path / "me.creds"
    async with nats_server(tmp_path / "nats", operator.server_settings) as server:
        login = NatsLogin((server.url,), credentials=path)
        connection = NatsConnection(login)
        running = asyncio.create_task(connection.run())
        try:
            await until(lambda: "no credentials file" in connection.last_error)
            path.write_text(operator.credentials)
            await until(connection.up.is_set)
            client = await connection.client()
            path.write_text(operator.credentials + "\n")
            connection.use_login(login)
            assert not connection.is_current(client)
            await until(lambda: client.is_closed and connection.up.is_set())
        finally:
            await end_tasks([running])
