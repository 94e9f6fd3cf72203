"""Invitations with a number of uses and a name pattern, at the relay."""

import asyncio
from asyncio import to_thread
from collections import Counter

import pytest

from relay import cli
from relay.network import invited_rates, members
from relay.network.peers import service
from relay.registry import api
from rmb_peer.protocol.directory.facts import Site
from tests.support.hosted_registry import signer
from tests.support.named_network import named_relay
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow


async def rush(relays, uses):
    """Let three sites too many claim at once from one address, spread over the relays."""
    ticket = (await relays[0].invite("--names", "shop-*", "--uses", str(uses))).ticket
    for relay in relays:
        await until(relay.app.network.members.invitations.held)

    async def claim(number):
        while True:
            status, body = await relays[number % len(relays)].claim(signer(str(number)), ticket, f"shop-{number}")
            if status != 429 or "your address" in body["error"]:
                return status

    assert Counter(await asyncio.gather(*map(claim, range(uses + 3)))) == {201: uses, 401: 3}


@pytest.mark.release
async def test_sites_behind_one_address_are_limited_by_the_uses(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "PASS_ON_S_MAX", PATIENCE_S)  # or a slow primary counts as unreachable
    async with (
        named_relay(tmp_path / "a") as first,
        named_relay(tmp_path / "b", join=await first.invite("--relay")) as second,
    ):
        await rush([first, second], 24)
        assert "24 of 24 uses" in (await first.command("invite", "--list"))[1]


@pytest.mark.release
async def test_a_site_chooses_only_a_name_that_nothing_else_has_had(tmp_path, monkeypatch):
    monkeypatch.setattr(invited_rates, "REREAD_S", 0)
    async with named_relay(tmp_path) as relay:
        ticket = (await relay.invite("--names", "shop-*", "--uses", "3", "--group", "shop-all")).ticket
        await relay.invite("--for", "shop-hq", "--group", "shop-admins")
        rivals = await asyncio.gather(*(relay.claim(signer(key), ticket, "shop-gone") for key in "ab"))
        assert sorted(status for status, _ in rivals) == [201, 409]
        await relay.claim(signer("c"), ticket, "shop-old")
        for words in ("remove shop-gone", "rename shop-old shop-new", "group add shop-north shop-new"):
            assert (await relay.command(*words.split()))[0] == 0
        for name in ("gone", "old", "new", "hq", "admins", "all", "north"):
            assert (await relay.claim(signer("d"), ticket, f"shop-{name}"))[0] == 409, name
        for name in ("office", "shop-", "a-shop-1", "shop-\n", 7):
            assert (await relay.claim(signer("d"), ticket, name))[0] == 400, name
        repeated = await asyncio.gather(*(relay.claim(signer("d"), ticket) for _ in range(3)))
        assert sorted(status for status, _ in repeated) == [200, 200, 201]
        assert await relay.live.store.holder(f"shop-{repeated[0][1]['id']}") == repeated[0][1]["id"]
        assert "used up" in (await relay.claim(signer("e"), ticket))[1]["error"]
        assert "still admits" not in str(await relay.command("remove", "shop-new"))
        for words in ("--names *", "--names shop", "--names a**", "--uses 0", "--uses 2 --once", "--uses 2 --relay"):
            assert (await relay.command("invite", *words.split()))[0] == 2, words


@pytest.mark.release
async def test_only_a_valid_invitation_has_a_rate_limit_of_its_own(tmp_path, monkeypatch):
    monkeypatch.setattr(api, "CLAIMS_PER_MINUTE", 1)
    monkeypatch.setattr(invited_rates, "REQUESTS_PER_USE", 2)
    monkeypatch.setattr(invited_rates, "USES_COUNTED", 1)
    monkeypatch.setattr(members, "QUEUE_S_MAX", 0)
    async with named_relay(tmp_path) as relay:
        good, revoked = [(await relay.invite("--for", name)).ticket for name in ("good", "revoked")]
        await relay.command("invite", "--revoke", "revoked")
        async with relay.app.network.members._joining:
            status, body = await relay.claim(signer("a"), good)
        assert (status, "joining at once" in body["error"]) == (429, True)
        statuses = [(await relay.claim(signer("a"), one))[0] for one in (None, "wrong", revoked, good, good)]
        assert statuses == [401, 429, 429, 201, 429]


async def test_revoking_a_pattern_ends_each_invitation_that_has_it(tmp_path):
    async with named_relay(tmp_path) as relay:
        ticket = (await relay.invite("--names", "shop-*", "--for", "spring")).ticket
        await relay.invite("--names", "shop-*")
        assert "spring (shop-*)" in (await relay.command("invite", "--list"))[1]
        assert "2 revoked" in (await relay.command("invite", "--revoke", "shop-*"))[1]
        assert "revoked" in (await relay.claim(signer("a"), ticket))[1]["error"]


@pytest.mark.ci_rows("rename 7 shop-b")
@pytest.mark.parametrize("remedy", ["rename 7 shop-b", "remove 7", "remove 8"])
async def test_status_reports_a_site_whose_name_a_later_site_has(tmp_path, capsys, remedy):
    async def plan():
        return [Site(twin, signer(str(twin)).account, "shop-a") for twin in (7, 8)] + [
            Site(9, signer("9").account, None)
        ]

    async with named_relay(tmp_path, "--tls", "off") as relay:
        await relay.live.writer.change(plan)
        (config := tmp_path / "relay.toml").write_text(f'redis = "{relay.redis_url}"')
        check = ["status", "--check", "--config", str(config), "--url", f"http://{relay.name}"]
        assert await to_thread(cli.main, check) == 1
        assert "Twin 7 has lost the name shop-a" in capsys.readouterr().out
        assert (await relay.command(*remedy.split()))[0] == 0
        assert await to_thread(cli.main, check) == 0
