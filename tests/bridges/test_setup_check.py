"""`bridge check` names what the bridge would refuse, and what a known limit applies to."""

import asyncio
import json
from dataclasses import replace

import pytest

from rmb_peer.bridges import setup_check
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication
from rmb_peer.bridges.messages.publications import PublicationChecks
from rmb_peer.bridges.nats.durable import Durable
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.state.positions import SAVED_BY
from rmb_peer.bridges.state.store_note import FILE, StoreNote
from rmb_peer.commands import bridge, doctor, status
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.bridges.test_settings import KEY
from tests.support.bridge_programs import running, two_clusters
from tests.support.nats import connected, make_stream, nats_server
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.scripted_streams import SavedPositions
from tests.support.services import valkey
from tests.support.waiting import until, until_slowly

STREAMS = {
    "LOG": ({}, "another program has written to stream LOG"),
    "JOBS": ({"retention": "workqueue"}, "stream JOBS is a queue, so a job can arrive twice"),
    "KV_a": ({}, "stream KV_a is a KV bucket"),
    "OBJ_a": ({}, "stream OBJ_a is an object store"),
    "BUSY": ({"max_consumers": 1}, "stream BUSY has reached its max_consumers"),
    "MAPPED": ({"subject_transform": {"src": "MAPPED", "dest": "b"}}, "stream MAPPED has a subject transform"),
}


async def test_each_kind_of_stream_has_its_reason(tmp_path):
    async with nats_server(tmp_path / "nats") as server, connected(NatsLogin((server.url,))) as connection:
        for name, (config, _) in STREAMS.items():
            await make_stream(connection, name, name, **config)
        await connection.api("CONSUMER.CREATE.BUSY.a", {"stream_name": "BUSY", "config": {"durable_name": "a"}})
        for subject in ("LOG", "JOBS"):
            await connection.request(subject, b"local")
        wanted = {SubscriptionSettings(name, name, twin=7): [reason] for name, (_, reason) in STREAMS.items()}
        offered = {Publication("LOG", "LOG"): [], Publication("JOBS", "JOBS"): [STREAMS["JOBS"][1]]}
        login = NatsLogin((server.url,))
        settings = BridgeSettings(nats=login, publish=tuple(offered), subscribe=tuple(wanted), data=tmp_path)
        found = await setup_check.examine_streams(settings)
        assert {entry: one.cautions for entry, one in found.items()} == wanted | offered
        assert [entry for entry, one in found.items() if one.refusal] == [Publication("JOBS", "JOBS")]
        assert (await connection.api("STREAM.INFO.JOBS"))["state"]["messages"] == 1


async def test_the_check_fails_for_each_subscription_that_the_bridge_would_refuse(tmp_path):
    remedies = {"FULL": "--discard new", "UNREAD": "consumer add UNREAD", "RHIO": "set `start`", "NONE": "create one"}
    async with nats_server(tmp_path / "nats") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "FULL", "FULL", retention="workqueue", max_msgs=1)
        await make_stream(connection, "UNREAD", "UNREAD", retention="interest")
        await make_stream(connection, "RHIO", "RHIO", max_msgs=1)
        client = await connection.client()
        for _ in range(2):
            await client.request("RHIO", b"", timeout=30, headers={"X-Rhio-PublicKey": KEY})
        entries = ", ".join(f'{{author = "{KEY}", subject = "{name}", stream = "{name}"}}' for name in remedies)
        file = tmp_path / "gateway.toml"
        file.write_text(
            f'relay = "ws://127.0.0.1:{CLOSED}"\nredis = "embedded"\ndata = "{tmp_path / "data"}"\n'
            f'[bridge]\nnats.server = "{server.url}"\nsubscribe.subjects = [{entries}]'
        )
        ended = await run_here(bridge.main, "check", "--config", str(file))
    assert ended.code == 3, ended.err
    errors = [line for line in ended.err.splitlines() if line.startswith("error: ")]
    assert all(remedy in line for line, remedy in zip(errors, remedies.values(), strict=True))


async def test_the_check_rejects_what_cannot_be_copied_exactly(tmp_path):
    def entry(subject, target=None, twin=7, **more):
        return SubscriptionSettings(subject, "T", twin=twin, options=CopyOptions(target_subject=target), **more)

    remedies = {
        entry("jobs.*"): "remove one",
        entry("jobs.print", "jobs.urgent"): "remove one",
        entry("jobs.scan"): "",
        entry("jobs.mail", "log.mail"): "",
        entry("jobs.fax", "jobs.urgent", twin=8): "",
        entry("$KV.a.>", also=(9,)): "remove `also-ask`",
        entry("$KV.b.*", "log.*", also=(9,)): "",
        entry("log.*"): "",
        entry("log.a", "log.b"): "",
    }
    async with nats_server(tmp_path / "nats") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "JOBS", "jobs.*", retention="workqueue")
        await make_stream(connection, "LOG", "log.*")
        settings = BridgeSettings(nats=NatsLogin((server.url,)), subscribe=tuple(remedies), data=tmp_path)
        found = await setup_check.examine_streams(settings)
    for wanted, remedy in remedies.items():
        assert remedy in found[wanted].refusal if remedy else not found[wanted].refusal, wanted


@pytest.mark.slow
async def test_the_check_and_the_status_fail_for_a_published_queue_that_can_lose_jobs(tmp_path):
    remedies = {
        "FULL": "`nats stream edit FULL --discard new`",
        "SHARED": "`nats consumer rm SHARED w`",
        "LOG": "limits",
    }
    async with nats_server(tmp_path / "nats") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "FULL", "FULL.*", retention="workqueue", max_msgs=1)
        await make_stream(connection, "LOG", "LOG.*", max_msgs=1)
        for name, subject in (("SHARED", "SHARED.*"), ("FINE", "FINE.b")):
            await make_stream(connection, name, f"{name}.*", retention="workqueue")
            config = {"durable_name": "w", "ack_policy": "explicit", "filter_subject": subject}
            await connection.api(f"CONSUMER.CREATE.{name}.w", {"stream_name": name, "config": config})
        shared, fine = (Durable(connection, b"key", name, f"{name}.a", [7]) for name in ("SHARED", "FINE"))
        tasks = [asyncio.create_task(one.run()) for one in (shared, fine)]
        try:
            await until(lambda: remedies["SHARED"] in shared.last_error and not fine.last_error)
        finally:
            await end_tasks(tasks)
        assert "an interest stream or a log" in shared.last_error
        full = Publication("FULL.a", "FULL", frozenset({7}), durable=True)
        assert remedies["FULL"] in (await PublicationChecks(connection)._check([full]))[full]
        entries = ", ".join(
            f'{{subject = "{name}.a", stream = "{name}", readers = [7], durable = true}}'
            for name in (*remedies, "FINE")
        )
        file = tmp_path / "gateway.toml"
        file.write_text(
            f'relay = "ws://127.0.0.1:{CLOSED}"\nredis = "embedded"\ndata = "{tmp_path / "data"}"\n'
            f'[bridge]\nnats.server = "{server.url}"\npublish.subjects = [{entries}]'
        )
        ended = await run_here(bridge.main, "check", "--config", str(file))
    assert ended.code == 3, ended.err
    errors = [line for line in ended.err.splitlines() if line.startswith("error: ")]
    assert all(remedy in line for line, remedy in zip(errors, remedies.values(), strict=True))


async def test_the_check_rejects_queues_that_do_not_suit_a_leaf_node_or_a_lease(tmp_path):
    offered = Publication("j", "J", frozenset({7}), durable=True)
    wanted = SubscriptionSettings("j", "J", twin=7)
    async with nats_server(tmp_path / "nats", domain="hub") as server:
        login = NatsLogin((server.url,), domain="hub")
        async with connected(login) as connection:
            await make_stream(connection, "J", "j", retention="workqueue")
        settings = BridgeSettings(nats=login, data=tmp_path, publish=(offered,), subscribe=(wanted,), standby=True)
        found = await setup_check.examine_streams(settings)
    assert all("--allow-direct" in one.refusal for one in found.values())
    assert "--max-bytes" in found[offered].fault


async def test_what_cannot_be_checked_gets_a_caution(tmp_path, monkeypatch):
    monkeypatch.setattr(setup_check, "CONNECT_S_MAX", 0.01)
    (tmp_path / "bridge.json").write_text("damaged")
    wanted = SubscriptionSettings("a", "A", twin=7, also=(8,))
    settings = BridgeSettings(nats=NatsLogin((f"127.0.0.1:{CLOSED}",)), subscribe=(wanted,), data=tmp_path)
    found = await setup_check.examine_streams(replace(settings, standby=True))
    for reason, words in zip(
        found[wanted].cautions, ("standby", "mirrors", "its positions", "its stream"), strict=True
    ):
        assert words in reason


@pytest.mark.parametrize(
    ("first", "second", "has_positions", "left"),
    [
        ("redis://:secret@a", "redis://b", False, "redis://a"),
        ("redis://a", "redis://b", True, ""),
        ("redis://a", "redis://:secret@a", False, ""),
        ("redis://a", None, True, "redis://a"),
        (None, "redis://a", False, ""),
    ],
)
async def test_positions_in_a_former_redis_are_reported_for_one_run(tmp_path, first, second, has_positions, left):
    assert await StoreNote(tmp_path, first).record_start(SavedPositions()) == ""
    positions = SavedPositions({SAVED_BY: "key"} if has_positions else {})
    note = StoreNote(tmp_path, second)
    assert await note.left_in(positions) == left
    assert await note.record_start(positions) == left
    assert await note.left_in(positions) == left
    assert "secret" not in (tmp_path / FILE).read_text()
    assert await note.record_start(positions) == ""


@pytest.mark.slow
async def test_the_commands_follow_a_subscription_through_changes(tmp_path):
    file = tmp_path / "gateway.toml"

    def configured(redis, subject):
        file.write_text(
            f'relay = "{relay.url}"\nredis = "{redis}"\ndata = "{tmp_path / "data"}"\n'
            f'[bridge.nats]\nserver = "{here.nats.url}"\n[[bridge.subscribe.subjects]]\n'
            f'twin = {twin.id}\nsubject = "{subject}"\nstream = "PLANT"\nheaders = "short"'
        )
        return replace(BridgeFile(file).named.read(), register=True)

    async def notes():
        ended = await run_here(bridge.main, "check", "--config", str(file), "--json")
        assert (ended.code, json.loads(ended.out)) == (0, [])
        return ended.err

    async def reports():
        ended = await run_here(status.main, "--config", str(file), "--redis", redis_url, "--json")
        return {one["code"]: one["severity"] for one in json.loads(ended.out)["problems"] if one["what"] == "bridge"}

    async def findings():
        flags = "--key-type", "ed25519", "-m", "0x" + "02" * 32
        ended = await run_here(doctor.main, "--config", str(file), *flags, "--json")
        return [(one["result"], one["advice"]) for one in json.loads(ended.out) if one["what"] == "bridge"]

    async with two_clusters(tmp_path) as (relay, there, here), valkey(tmp_path / "valkey") as (store, _):
        redis_url = store.url
        offers = BridgeSettings(relays=(relay.url,), register=True, data=tmp_path / "publisher")
        offers = replace(offers, nats=NatsLogin((there.nats.url,)), publish=(Publication("plant.>", "PLANT", None),))
        async with running(offers, 1) as publisher:
            twin = await until(lambda: publisher.twin)
            await there.say("plant.a")
            await there.say("plant.b")
            async with running(configured(redis_url, "plant.a"), 2):
                await here.until_stored("PLANT", 1)
                await until_slowly(reports, equals={})
            assert await reports() == {"bridge_not_running": "warning"}
            assert "without a finding: 1 of 1" in await notes()

            async with running(configured(redis_url, "plant.>"), 2):
                await here.until_stored("PLANT", 2)
            assert f"plant.> of twin {twin.id}: its filter" in await notes()

            without_redis = configured("embedded", "plant.>")
            assert "the positions were left in" in await notes()
            async with running(without_redis, 2) as reader:
                await until(lambda: "positions_left_behind" in str(reader.status()["problems"]))
                await until_slowly(reports, equals={"bridge_has_problems": "warning"})
                assert await findings() == [("warning", f"see `rmb-peer bridge status --config {file}`")]
            assert await reports() == {"bridge_not_running": "warning"}
