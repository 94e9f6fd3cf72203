"""Two sites or two gateways that are given the same Redis database."""

import os
import signal

import pytest

from rmb_peer.commands.joining import MNEMONIC
from rmb_peer.queues import keys
from tests.commands.joining.test_network import command, gateway, join
from tests.support.cluster import cluster
from tests.support.gateways import request_json
from tests.support.named_network import named_relay
from tests.support.ports import CLOSED
from tests.support.processes import run_peer
from tests.support.programs import GatewayProgram, Program, RelayProgram
from tests.support.services import snapshot, valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def store(tmp_path):
    async with valkey(tmp_path / "store", port=0) as (server, redis):
        yield server.url, redis


@pytest.fixture
async def new_gateway(tmp_path):
    programs = [relay := RelayProgram(tmp_path / "relay")]

    def make(url, key, *flags):
        programs.append(GatewayProgram([relay.url], url, "0x" + key * 64, *flags))
        return programs[-1]

    await relay.start()
    yield make
    for program in programs[1:]:
        await program.kill()
    await relay.stop()


async def refusal(program):
    await Program.start(program)
    await until(lambda: not program.runs or "gateway runs" in str(program.events))
    assert not program.runs
    assert await program.ended() == 1
    return program.events[-1]["event"]


async def test_waiting_messages_are_sent_by_another_twin_only_on_request(store, new_gateway):
    url, redis = store
    await (first := new_gateway(url, "1")).start()
    await first.stop()
    await redis.lpush(keys.LOCAL_REQUESTS, request_json(2))
    before = await snapshot(redis)
    assert "belongs to twin 1" in await refusal(new_gateway(url, "2"))
    assert (await snapshot(redis)).items() <= before.items()  # some keys expire
    await (third := new_gateway(url, "3", "--take-over")).start()
    assert third.twin == 2  # the rejected one has not registered
    await until(lambda: redis.llen("msgbus.test.echo"))


@pytest.mark.release
async def test_two_gateways_notice_each_other_without_client(store, new_gateway):
    url, redis = store
    await redis.execute_command("ACL", "SETUSER", "few", "on", ">x", "~*", "+@all", "-client")
    url = url.replace("://", "://few:x@")
    await (first := new_gateway(url, "1")).start()
    await first.kill()
    await first.start()
    await first.connected()
    second = new_gateway(url, "2")
    assert "another gateway uses" in await refusal(second)
    os.kill(first.pid, signal.SIGSTOP)
    await second.start()
    os.kill(first.pid, signal.SIGCONT)
    assert await first.ended() == 1
    assert await second.stop() == 0
    assert not await redis.exists(keys.INSTANCE)


@pytest.mark.release
async def test_join_checks_the_redis_before_it_uses_the_invitation(store, tmp_path):
    url, redis = store
    async with named_relay(tmp_path / "relay") as relay, cluster(tmp_path / "cluster", 1) as (nodes, _):
        await redis.config_set("appendonly", "no")
        porto = await relay.invite("--for", "porto")
        assert "appendonly yes" in (await join(porto, tmp_path / "porto", "-r", url))["warnings"]["disk"]
        async with gateway(tmp_path / "porto"):
            pass
        faro, clustered = await relay.invite("--for", "faro", "--once"), f"redis://127.0.0.1:{nodes[0].port}"
        for wrong, reason in (
            (url, "belongs to twin"),
            (clustered, "cluster mode"),
            (f"{clustered}/1", "cluster mode"),
        ):
            code, out = await command("join", faro.text(), "--folder", tmp_path / "faro", "-r", wrong)
            assert (code, reason in out, (tmp_path / "faro").exists()) == (2, True, False), out
        await join(faro, tmp_path / "faro", "-r", url, "--take-over")
        saved = ("--mnemonic-file", tmp_path / "porto" / MNEMONIC)
        await join(porto, tmp_path / "replacement", "-r", url, *saved)
        early = await join(porto, tmp_path / "early", "-r", f"redis://127.0.0.1:{CLOSED}", *saved)
        assert "could not be checked" in early["warnings"]["store"]
        assert "needs no password" not in str(early["warnings"])


@pytest.mark.release
async def test_doctor_reports_the_database_of_another_site(store, tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        for name in ("porto", "faro"):
            await join(await relay.invite("--for", name), tmp_path / name, "-r", store[0])
        async with gateway(tmp_path / "porto"):
            code, out = await command("doctor", "--config", tmp_path / "faro")
            assert (code, "belongs to twin" in out) == (1, True), out
            assert "belongs to" not in (await command("doctor", "--config", tmp_path / "porto"))[1]


@pytest.mark.release
async def test_a_database_passes_on_only_when_its_site_is_removed(store, tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        for name in ("porto", "faro"):
            await join(await relay.invite("--for", name), tmp_path / name, "-r", store[0])
        async with gateway(tmp_path / "porto"):
            pass
        ended = await run_peer("--config", str(tmp_path / "faro"))
        assert (ended.code, "--take-over" in ended.err) == (1, True), ended.err
        assert (await relay.command("remove", "porto"))[0] == 0
        async with gateway(tmp_path / "faro"):
            pass
