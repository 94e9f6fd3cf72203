"""Sites that join with a fleet's invitation."""

import shutil
from functools import partial

import pytest

from relay.limits import settings
from relay.registry import api, rates
from rmb_peer.commands import run
from rmb_peer.commands.joining import MNEMONIC, attempt
from rmb_peer.commands.joining.attempt import JoinFailed
from rmb_peer.commands.joining.chosen_name import check_chosen_name
from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.directory.facts import Site
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.registry.errors import RateLimited, RegistryUnavailable
from rmb_peer.runtime.configuration.site_files import own_file
from tests.commands.joining.test_first_start import start as start
from tests.commands.joining.test_network import command, gateway, join
from tests.relay.network.test_relays import host as host
from tests.relay.network.test_replace_key import founded, now, result
from tests.support.hosted_registry import signer
from tests.support.named_network import named_relay, relay_on
from tests.support.ports import CLOSED, server_port
from tests.support.processes import run_here
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.release
async def test_strangers_at_the_same_address_do_not_delay_a_site(tmp_path, monkeypatch):
    monkeypatch.setattr(settings, "LOOPBACK", ())
    monkeypatch.setattr(rates, "_STRANGERS_PER_MINUTE", 1)
    for kind in ("CLAIMS", "READS", "WRITES"):
        monkeypatch.setattr(api, f"{kind}_PER_MINUTE", 1)
    async with named_relay(tmp_path / "relay") as relay:
        invitation = await relay.invite("--names", "shop-*", "--once")
        for request in (("POST", "/twins"), ("GET", "/twins/1"), ("PUT", "/twins/1")):
            await relay.request(*request, key=signer("stranger"))
            assert (await relay.request(*request))[0] == 429
        assert (await join(invitation, tmp_path / "a", "--name", "shop-a", "--wait", 0))["name"] == "shop-a"


@pytest.mark.release
async def test_join_waits_and_continues_after_a_lost_response(tmp_path, monkeypatch):
    monkeypatch.setattr(attempt, "RETRY_S", (0, 0))
    async with named_relay(tmp_path / "relay") as relay:
        invitation, members = await relay.invite("--names", "shop-*", "--uses", "1"), relay.app.network.members
        errors, real = [RateLimited("busy"), RegistryUnavailable("lost"), RegistryUnavailable("lost")], members.join

        async def failing(*arguments):
            claimed = await real(*arguments)
            if errors:
                raise errors.pop(0)
            return claimed

        monkeypatch.setattr(members, "join", failing)
        words = "join", invitation.text(), "--folder", tmp_path / "a", "--name", "shop-a"
        for flags, expected in [((), (3, 1)), (("--wait", "1h"), (0, 1)), ((), (0, 0))]:
            code, out = await command(*words, *flags)
            assert (code, out.count("waiting to retry")) == expected, out
        assert await relay.live.store.count_sites(()) == 1


@pytest.mark.release
async def test_a_copied_key_does_not_start_under_another_name(tmp_path, monkeypatch, start):
    original, copy = tmp_path / "a", tmp_path / "b"
    async with named_relay(tmp_path / "relay") as relay:
        monkeypatch.setenv("RMB_INVITATION", (await relay.invite("--names", "shop-*")).text())
        with pytest.raises(JoinFailed, match="only names like shop-"):
            await start(original, name="template")
        assert not (original / MNEMONIC).exists()
        assert await start(original, name="shop-a") == await start(original, name="shop-a")
        for env in ({}, {"RMB_INVITATION": ""}):
            ended = await run_here(run.main, "--config", str(original), "--name", "shop-b", env=env)
            assert ended.code == 2 and "has the key of shop-a" in ended.err
        shutil.copytree(original, copy, ignore=shutil.ignore_patterns("gateway.*", "chosen-name"))  # while joining
        with pytest.raises(JoinFailed, match="has the key of shop-a"):
            await start(copy, name="shop-b")
        shutil.rmtree(copy)
        with pytest.raises(JoinFailed, match="has or had the name") as taken:
            await start(copy, name="shop-a")
        assert taken.value.code == 2
        await start(copy, name="shop-b")
        assert await relay.live.store.holder("shop-b")


@pytest.mark.release
async def test_a_site_that_was_prepared_offline_gets_its_chosen_name(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        flags = "--offline", "--name", "shop-a", "--redis", relay.redis_url.partition("?")[0] + "?db=1"
        await join(await relay.invite("--names", "shop-*"), tmp_path / "a", *flags)
        async with gateway(tmp_path / "a") as running:
            assert await relay.live.store.holder("shop-a") == running.twin.id


def test_the_second_of_two_joins_at_once_registers_no_key_of_its_own(tmp_path):
    invitation = Invitation(f"ws://127.0.0.1:{CLOSED}", bytes(32))
    first, second = (SiteDirectory(tmp_path, invitation, "embedded:0") for _ in "ab")
    first.save_identity()
    with pytest.raises(BadRequest, match="another `join`"):
        second.save_identity()


async def test_a_site_that_a_restored_relay_has_forgotten_keeps_its_id(tmp_path, monkeypatch):
    backup, port = str(tmp_path / "backup"), server_port()
    async with valkey(tmp_path / "data") as (server, redis):
        running = partial(relay_on, redis, server.url, tmp_path, "--network", "acme", "--tls", "off", port=port)
        async with running() as relay:
            kept = await relay.invite("--names", "shop-*")
            await relay.command("backup", backup)
            invitations = {"a": kept, "b": await relay.invite("--for", "shop-b", "--group", "shops"), "c": kept}
            before = {key: await join(one, tmp_path / key, "--name", f"shop-{key}") for key, one in invitations.items()}
        await redis.flushall()
        assert (await relay.command("restore", backup))[0] == 0
        async with running() as relay:
            for key in "ab":
                assert await join(invitations[key], tmp_path / key) == before[key]
            monkeypatch.setattr(Gateway, "own_file", file := own_file(tmp_path / "c"))
            async with gateway(tmp_path / "c") as started:
                assert started.twin.id == before["c"]["twin"]
                await relay.command("rename", "shop-c", "shop-new")
                await until(lambda: "shop-new" in file.read_text())
    check_chosen_name(tmp_path / "c" / "gateway.toml", "shop-new")
    with pytest.raises(BadRequest, match="has the key of shop-new"):
        check_chosen_name(tmp_path / "c" / "gateway.toml", "shop-copy")


@pytest.mark.release
async def test_a_dropped_site_keeps_its_name_and_is_told_of_its_new_id(host, tmp_path):
    a, folder = await founded(host, tls="off"), tmp_path / "site"
    since = now()
    before = await join(await a.relay.invite("--names", "shop-*"), folder, "--name", "shop-a")
    await a.stop()
    await result(a, since, "--drop", "all")
    after = await join(await (await a.start("--tls", "off")).invite("--names", "shop-*"), folder)
    assert after["name"] == "shop-a" and f"was twin {before['twin']}" in after["notes"][0]


@pytest.mark.release
async def test_join_corrects_a_name_that_was_prepared_offline(tmp_path):
    folder = tmp_path / "a"
    async with named_relay(tmp_path / "relay") as relay:
        await join(invitation := await relay.invite("--names", "shop-*"), folder, "--offline", "--name", "shop-typo")
        await join(invitation, folder, "--name", "shop-a")
    assert load_site(folder).name == "shop-a"


@pytest.mark.release
async def test_join_says_that_it_cannot_save_the_entries_of_the_site(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        await join(invitation := await relay.invite("--names", "shop-*"), folder := tmp_path / "a", "--offline")
        own_file(folder).mkdir()
        assert f"cannot write {own_file(folder)}" in str((await join(invitation, folder))["notes"])


@pytest.mark.release
async def test_join_says_that_a_later_site_has_taken_the_name(tmp_path):
    async def plan():
        return [Site(7, signer("later").account, "shop-a")]

    async with named_relay(tmp_path / "relay") as relay:
        await join(invitation := await relay.invite("--names", "shop-*"), tmp_path / "a", "--name", "shop-a")
        await relay.live.writer.change(plan)
        [note] = (await join(invitation, tmp_path / "a"))["notes"]
        assert "lost the name shop-a" in note
