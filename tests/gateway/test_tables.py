"""The `allow` of `[[serve]]` tables in a gateway's rules, and what the gateway does with reports of `tunnels`."""

import asyncio
from dataclasses import replace

import pytest

from rmb_peer.commands.run import with_tables
from rmb_peer.gateway import tunnels
from rmb_peer.gateway.access import Access
from rmb_peer.gateway.config import GatewayConfig
from rmb_peer.gateway.exposure import exposure, restricting_rule
from rmb_peer.gateway.live_rules import LiveRules
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import Groups
from rmb_peer.protocol.live_sets import LiveSet
from rmb_peer.runtime.reloads import Reloads
from rmb_peer.runtime.tasks import end_tasks
from rmb_peer.runtime.tunnel_reports import Report
from rmb_peer.store.library import open_redis
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.waiting import until

TABLE = '[[serve]]\ncommand = "pg"\ntcp = 5432\nallow = {}\n'
TWINS = 7, 8, 9, 20, 21
SETS = {"*@*": {20, 21}, "*@acme": {20, 21}, "depot@acme": {20}, "@shops": {9}}


class Known(LiveSet):
    def has(self, twin, otherwise=False):
        return twin in SETS[self.word]


GROUPS = Groups(live=Known)


def callers(access, command):
    return {twin for twin in TWINS if access.permits(twin, command)}


@pytest.mark.parametrize("rules", [[], ["*,*@acme:*"], ["8:pg,other"]])
@pytest.mark.parametrize("own_sites", [None, "allow", "deny"])
def test_a_table_decides_for_its_command_and_for_no_other(rules, own_sites):
    before = Access.read(rules, [], GROUPS).with_own_sites(own_sites).resolved_by({"porto": 7}.get)
    for words, wanted in {"": set(), "porto @shops": {7, 9}, "*": {7, 8, 9}, "depot@acme 21": {20}}.items():
        access = before.with_tables([("pg", words.split()), ("o*", [])], GROUPS)
        assert callers(access, "pg") == wanted == {twin for twin in TWINS if access.allowed_as(1, twin, "pg")}
        assert callers(access, "other") == callers(before, "other")
        assert callers(access, "rmb.cancel") == callers(before, "rmb.cancel") | wanted
        assert not any(map(access.excludes, wanted))
        assert "*" not in access.allowed_as(1, 20, "pg")
        assert access.canonical() != before.canonical()
        assert restricting_rule(exposure(access), "pg") is None


def test_a_deny_rule_wins_over_a_table():
    assert callers(Access.read([], ["8:p*"], GROUPS).with_tables([("pg", ["*"])], GROUPS), "pg") == {7, 9}


@pytest.mark.parametrize("word", ["Porto", "@shops", "depot@acme", "0"])
def test_an_unusable_word_is_reported_with_its_line(tmp_path, word):
    (file := tmp_path / "gateway.toml").write_text(TABLE.format(["*", word]))
    with pytest.raises(BadRequest, match="line 4"):
        with_tables(GatewayConfig(), file)


@pytest.mark.parametrize(("deny", "wanted"), [((), {7}), (("9:*",), {7, 8, 20, 21})])
def test_a_report_loads_a_file_without_tables_only_if_it_has_lost_nothing_else(tmp_path, deny, wanted):
    (file := tmp_path / "gateway.toml").write_text(TABLE.format([7]))
    rules = LiveRules(Reloads(with_tables(GatewayConfig(deny=("9:*",)), file)), lambda: None)
    rules.tunnels.read = lambda: GatewayConfig(deny=deny)
    rules.tunnels.on_report("any", Report("1", "", "", {}).encode())
    rules.tunnels._follow()
    assert callers(rules, "pg") == wanted


async def test_a_report_loads_only_the_same_tables_and_lasts_as_long_as_its_connection(
    tmp_path, redis_url, monkeypatch
):
    for name, value in {"CHECK_S": 1, "SILENCE_S": 0, "PAUSE_S": 0}.items():
        monkeypatch.setattr(tunnels, name, value)
    (file := tmp_path / "gateway.toml").write_text(TABLE.format([7]))
    config = with_tables(replace(GatewayConfig(), deny=("9:*",)), file)
    rules, published = LiveRules(Reloads(config), lambda: None), asyncio.Queue()
    side = rules.tunnels
    side.read = lambda: with_tables(config, file)
    task = asyncio.create_task(side.run(open_redis(redis_url), lambda: published.put_nowait(side.status())))
    file.write_text("group = {staff = [8, 9]}\n" + TABLE.format(["staff"]))
    try:
        side.on_report("other", Report("1", "other tables", "", {}).encode())
        assert "different tables" in str(await published.get())
        assert callers(rules, "pg") == {7}
        assert (await published.get())["entries"] == {"serve pg": tunnels.NO_PROCESS}

        report = Report("2", side.read().tables.digest, "", {"serve pg": ""})
        async with open_redis(redis_url) as redis:
            await redis.client_setname(report.client_name)
            side.on_report("same", report.encode())
            assert (await published.get())["problems"] == []
            assert callers(rules, "pg") == {8}
            await side._check(redis)
            assert side.status()["heard"] == [report.client_name]
        await until(lambda: side.status()["problems"])
        with pytest.raises(ValueError, match="malformed"):
            side.on_report("same", b"[1]")
    finally:
        await end_tasks([task])
