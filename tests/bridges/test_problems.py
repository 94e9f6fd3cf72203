"""Each problem of a bridge is in its status command, `/health` and `/metrics`, which agree on its health."""

import asyncio
import json
import math
import re
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmb_peer.bridges import app
from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.control import SOCKET
from rmb_peer.bridges.failover import standby
from rmb_peer.bridges.health import health, metrics, problems
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.objects.status import of_unknown
from rmb_peer.bridges.problems import listed_problems
from rmb_peer.bridges.runner import RunningBridge
from rmb_peer.bridges.state.positions import FILE
from rmb_peer.commands.bridge.status import EXIT_TROUBLE, running_status, show_status
from rmb_peer.endpoint.candidate import Candidate
from rmb_peer.store.lease_members import Member
from tests.support.bridge_programs import running
from tests.support.documented_problems import documented_severities
from tests.support.ports import CLOSED
from tests.support.relay_process import RelayProcess
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]


def relay_disconnected(bridge, patch):
    patch.setattr(type(bridge._carrier), "has_relay", False)


def nats_disconnected(bridge, patch):
    publication_failing(bridge, patch)


def publication_failing(bridge, patch):
    bridge.reload(replace(bridge.settings, publish=(Publication("a", "A"),)))


def subscribed_with(bridge, patch, **fields):
    entry = bridge._streams._status_of(
        SimpleNamespace(
            follower=None,
            target=None,
            last_error="",
            entry=SimpleNamespace(wanted=SubscriptionSettings("a", "A", bytes(32))),
        ),
        0,
    )
    patch.setattr(bridge._streams, "status", lambda now_s: {"published": [], "subscribed": [entry | fields]})


def keys_unequal(bridge, patch):
    subscribed_with(bridge, patch, key_warnings=["2 keys were changed here"])


def messages_missed(bridge, patch):
    subscribed_with(bridge, patch, recently_missed=100)


def jobs_waiting(bridge, patch):
    subscribed_with(bridge, patch, last_error="the queue A has reached its max_msgs", draining=True)


def target_too_small(bridge, patch):
    subscribed_with(bridge, patch, size_warnings=["stream A cannot hold the 9 messages at its source"])


def share_partial(bridge, patch):
    subscribed_with(bridge, patch, only_mirrored=["a.b"])


def mirror_gaps(bridge, patch):
    subscribed_with(bridge, patch, mirror_gaps=5000)


def positions_left_behind(bridge, patch):
    subscribed_with(bridge, patch)
    patch.setattr(bridge, "_positions_left_in", "redis://former")


def reader_absent(bridge, patch):
    entry = {"subject": "a", "stream": "A", "readers": [7], "last_error": ""}
    entry["durable"] = {"consumer": "rmb-bridge-0", "waiting": 1, "absent_readers": [7]}
    patch.setattr(bridge._streams, "status", lambda now_s: {"published": [entry], "subscribed": []})


def consumer_unused(bridge, patch):
    entry = {"subject": "a", "stream": "A", "readers": [7], "last_error": ""}
    entry["durable"] = {"consumer": "rmb-bridge-0", "waiting": 0, "unused_consumers": ["rmb-bridge-1"]}
    patch.setattr(bridge._streams, "status", lambda now_s: {"published": [entry], "subscribed": []})


def messages_left_queued(bridge, patch):
    entry = {"subject": "a", "stream": "A", "readers": [7], "last_error": ""}
    entry["durable"] = {"consumer": "rmb-bridge-0", "waiting": 1, "passed_over": "message 1 on 'a' stays queued"}
    patch.setattr(bridge._streams, "status", lambda now_s: {"published": [entry], "subscribed": []})


def copy_outdated(bridge, patch):
    bucket_with(bridge, patch, outdated=1)


def objects_kept(bridge, patch):
    bucket_with(bridge, patch, kept=1)


def objects_restored(bridge, patch):
    bucket_with(bridge, patch, restored=1)


def trash_large(bridge, patch):
    bucket_with(bridge, patch, trash_bytes=2**31)


def bucket_with(bridge, patch, **fields):
    entry = of_unknown(BucketSubscription("out", "into", twin=7), "") | fields
    patch.setattr(bridge, "_buckets", SimpleNamespace(status=lambda path_to: {"published": [], "subscribed": [entry]}))


def subscription_failing(bridge, patch):
    bridge.reload(replace(bridge.settings, subscribe=(SubscriptionSettings("a", "A", bytes(32)),)))


def positions_unsaved(bridge, patch):
    async def fail(positions):
        raise OSError("No space left on device")

    patch.setattr(bridge._admission.closed, "sync", fail)


def lease_unavailable(bridge, patch):
    patch.setattr(bridge, "_standby", standby.Standby(lambda: bridge.settings, bridge.author))


def standby_not_ready(bridge, patch):
    lease_unavailable(bridge, patch)
    bridge._standby.error = ""
    patch.setattr(Candidate, "why_not_ready", "the standby reaches no relay")


def standby_unreliable(bridge, patch):
    lease_unavailable(bridge, patch)
    bridge._standby.error = ""
    patch.setattr(Candidate, "why_not_ready", None)
    patch.setattr(Candidate, "members", [Member(False, 0, {"rules": digest}) for digest in "ab"])


def name_conflict(bridge, patch):
    names = SimpleNamespace(problems=lambda: ["the bridge still uses twin 2 as hq"], unknown_names=lambda _: [])
    patch.setattr(bridge, "_names", names)


def group_unusable(bridge, patch):
    patch.setattr(bridge._groups, "_used", {"shops"})


def partner_call_denied(bridge, patch):
    patch.setattr(bridge._carrier, "guest_problems", lambda: [("hq@acme called bridge.bytes", "allow it")])


def access_held_closed(bridge, patch):
    bridge._admission.closed._closed.update(["rmb.version"], ["rmb.version"])
    bridge._admission.closed._closed.update([], ["rmb.version"])


def reload_rejected(bridge, patch):
    RunningBridge.reload(SimpleNamespace(_bridge=bridge, _read=lambda: toml_settings.read({"least-format": 3})))


SEVERITIES = {
    relay_disconnected: "critical",
    nats_disconnected: "critical",
    lease_unavailable: "critical",
    publication_failing: "error",
    subscription_failing: "error",
    positions_unsaved: "error",
    standby_not_ready: "error",
    standby_unreliable: "error",
    name_conflict: "error",
    group_unusable: "warning",
    access_held_closed: "error",
    reload_rejected: "error",
    partner_call_denied: "warning",
    keys_unequal: "warning",
    messages_missed: "warning",
    jobs_waiting: "warning",
    target_too_small: "warning",
    share_partial: "warning",
    mirror_gaps: "warning",
    positions_left_behind: "warning",
    reader_absent: "warning",
    consumer_unused: "warning",
    messages_left_queued: "warning",
    copy_outdated: "warning",
    objects_kept: "warning",
    objects_restored: "warning",
    trash_large: "warning",
}


async def shown(bridge, capsys):
    """The exit codes of `bridge status` with and without `--json`, its problems, and its text."""
    capsys.readouterr()
    exits = {await asyncio.to_thread(show_status, bridge.settings, as_json) for as_json in (True, False)}
    document, _, text = capsys.readouterr().out.partition("\n")
    return exits, json.loads(document)["problems"], text


async def check_outputs(bridge, code, severity, capsys):
    def with_code(listed):
        return [problem for problem in listed if (problem["code"], problem["severity"]) == (code, severity)]

    async def command_shows_it():
        exits, listed, text = await shown(bridge, capsys)
        is_printed = any(problem["cause"] in text and problem["remedy"] in text for problem in with_code(listed))
        return is_printed and exits == {0 if is_healthy else EXIT_TROUBLE}

    is_healthy = severity == "warning"
    passes_probe = is_healthy or code in ("access_held_closed", "reload_rejected", "standby_unreliable")
    await until(lambda: with_code(health(bridge.status())[1]["problems"]))
    status = bridge.status()
    assert health(status)[0] == (200 if passes_probe else 500), code
    if code == "reload_rejected":
        assert health(status, liveness=True)[0] == 200, "rhio's chart would restart a working bridge"
    subject = ',subject="twin 7"' if code == "reader_absent" else ""
    assert f'rmb_problems{{code="{code}",severity="{severity}"{subject}}} 1' in metrics(status).decode()
    assert f"\nbridge_healthy {passes_probe:d}" in metrics(status).decode(), code
    if not is_healthy:
        assert bool(problems(status)) != passes_probe, code
        assert any(one.severity != "warning" for one in listed_problems(status)), code
    if code != "positions_unsaved":  # the command reads the status from the same storage
        await until(command_shows_it)


@pytest.mark.release
async def test_each_problem_is_in_every_output_until_it_ends(tmp_path, monkeypatch, capsys):
    async def has_no_problem():
        return not bridge.status()["problems"] and (await shown(bridge, capsys))[:2] == ({0}, [])

    monkeypatch.setattr(app, "STATUS_EVERY_S", 0.05)
    relay = await RelayProcess.start(tmp_path / "relay")
    nats = NatsLogin((f"127.0.0.1:{CLOSED}",))
    settings = BridgeSettings(nats=nats, relays=(relay.url,), register=True, data=tmp_path / "bridge")
    try:
        async with running(settings, 1) as bridge:
            await until(lambda: asyncio.to_thread(running_status, settings))
            await until(has_no_problem)
            for cause, severity in SEVERITIES.items():
                with monkeypatch.context() as patch:
                    cause(bridge, patch)
                    await check_outputs(bridge, cause.__name__, severity, capsys)
                bridge.reload(settings)
                await until(has_no_problem)
    finally:
        await relay.end()


@pytest.mark.slow
@pytest.mark.parametrize("reachable", ["yes", "not for the group", "no socket"])
async def test_an_idle_bridge_saves_its_status_only_for_readers_without_its_socket(tmp_path, monkeypatch, reachable):
    async def fresh_status():
        since_s = time.time()
        await until(lambda: len(rounds) > 3)
        status = json.loads(await asyncio.to_thread(running_status, settings))
        return status["time_s"] > since_s and not status["problems"]

    monkeypatch.setattr(app, "STATUS_EVERY_S", 0.05)
    monkeypatch.setattr(app, "UNREAD_STATUS_EVERY_S", math.inf)  # any finite period can end during the test
    relay = await RelayProcess.start(tmp_path / "relay")
    settings = BridgeSettings(relays=(relay.url,), register=True, data=tmp_path / "bridge")
    rounds = []
    try:
        async with running(settings, 1) as bridge:
            await until(lambda: (settings.data / SOCKET).exists() and not bridge.status()["problems"])
            if reachable == "no socket":
                monkeypatch.setattr("rmb_peer.bridges.control._has_listener", lambda path: True)  # keeps it missing
                (settings.data / SOCKET).unlink()
            settings.data.chmod(0o750 if reachable == "not for the group" else 0o700)
            names = SimpleNamespace(problems=lambda: rounds.append(0) or [], unknown_names=lambda _: [])
            monkeypatch.setattr(bridge, "_names", names)
            assert await fresh_status()
            saved = (settings.data / FILE).read_text()
            rounds.clear()
            assert await fresh_status()
            assert ((settings.data / FILE).read_text() == saved) == (reachable == "yes")
        assert await asyncio.to_thread(running_status, settings) is None
    finally:
        await relay.end()


@pytest.mark.slow
async def test_the_status_says_why_no_relay_is_connected(tmp_path):
    def causes():
        return {one["code"]: one["cause"] for one in bridge.status()["problems"]}

    relay = await RelayProcess.start(tmp_path / "relay")
    address = relay.url.partition("//")[2]
    settings = BridgeSettings(relays=(relay.url,), register=True, data=tmp_path / "bridge")
    async with running(settings, 1) as bridge:
        try:
            await until(lambda: not causes())
        finally:
            await relay.end()
        await until(lambda: address in causes().get("relay_disconnected", ""))
    nats = NatsLogin((f"127.0.0.1:{CLOSED}",))
    async with running(
        replace(settings, data=tmp_path / "new", nats=nats, publish=(Publication("a", "A"),)), 2
    ) as bridge:
        await until(lambda: address in causes()["relay_disconnected"])
        assert "nats_disconnected" not in causes(), "NATS has not been tried yet"


def test_every_code_is_tested_and_documented():
    source = "".join(path.read_text() for path in (ROOT / "rmb_peer/bridges").rglob("*.py"))
    rows = {(cause.__name__, severity) for cause, severity in SEVERITIES.items()}
    rows.add(("publisher_absent", "warning"))  # in test_absence.py
    rows.add(("name_unknown", "warning"))  # in test_waiting_entries.py
    rows.add(("access_denies_all", "error"))  # likewise
    assert set(re.findall(r'\bProblem\(\s*"(\w+)"', source)) == {code for code, _ in rows}
    assert set(documented_severities("Bridge").items()) == rows
