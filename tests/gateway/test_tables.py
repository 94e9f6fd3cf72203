"""The `allow` of `[[serve]]` tables in a gateway's rules, and what the gateway does with reports of `tunnels`."""

import asyncio
from dataclasses import replace

import orjson
import pytest

from rmb_peer.cli import main
from rmb_peer.commands.run import with_tables
from rmb_peer.gateway.access_control.access import Access
from rmb_peer.gateway.access_control.exposure import exposure, restricting_rule
from rmb_peer.gateway.configuration import tunnels
from rmb_peer.gateway.configuration.config import GatewayConfig, config_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import Groups
from rmb_peer.protocol.live_sets import LiveSet
from rmb_peer.queues.keys import FORMAT, STATUS_LIVE
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.configuration.reloads import Reloads
from rmb_peer.runtime.configuration.site_files import read_config_file
from rmb_peer.runtime.tunnel_reports import Outline, Report
from rmb_peer.store.library import open_redis
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.gateway.test_less_access import Gateway
from tests.support.gateway_parts import new_rules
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
    rules = new_rules(Reloads(with_tables(GatewayConfig(deny=("9:*",)), file)), lambda: None)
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
    rules, published = new_rules(Reloads(config), lambda: None), asyncio.Queue()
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


def rules_of(file):
    def read():
        return with_tables(config_of([("file", read_config_file(file))]), file)

    file.write_text(TABLE.format([7, "prto"]))
    rules = new_rules(Reloads(read()), lambda: None)
    rules.tunnels.read = read
    return rules


@pytest.mark.parametrize("setting", ['deny = ["7:*"]', 'allow = ["8:*"]', 'Own_Sites = "deny"'])
def test_the_gateway_follows_a_reload_that_changes_only_its_rules(tmp_path, setting):
    rules = rules_of(file := tmp_path / "gateway.toml")
    file.write_text(f"{setting}\n{file.read_text()}")
    rules.tunnels.on_report("any", Report("1", rules.tunnels.read().tables.digest, "", {}).encode())
    rules.tunnels._follow()
    assert not rules.permits(7, "other")


def test_a_starting_entry_has_no_cause_to_remove(tmp_path):
    side = rules_of(tmp_path / "gateway.toml").tunnels
    side.on_report("any", Report("1", side.read().tables.digest, "", {"serve pg": "starting"}).encode())
    (problem,) = side.status()["problems"]
    assert problem["advice"].startswith("wait")


async def test_the_status_is_written_when_a_name_turns_out_to_be_unknown():
    await (gateway := Gateway()).start()
    gateway.rules.refresher.failures()["prto"] = "no such site"
    for is_news in (True, False):
        gateway.rules.tunnels._changed.clear()
        gateway.rules.restrict(gateway.gate)
        assert gateway.rules.tunnels._changed.is_set() == is_news


async def test_the_callers_of_a_removed_table_may_only_finish_and_only_while_it_drains():
    await (gateway := Gateway()).start(own_sites="deny")
    rules, gate = gateway.rules, gateway.gate

    def continuing(states, finishing, **settings):
        rules.tunnels.on_report("any", Report("1", "other", "", states, False, finishing).encode())
        gateway.reloads.reload(lambda: replace(gateway.reloads.config, **settings))
        rules.restrict(gate)
        found = {twin for twin in (6, 7, 8, 9, 21) if gate.policy.may_continue(twin, "pg")}
        assert not any(map(gate.policy.is_outsider, found))
        return found

    tables = Outline(("serve pg",), (("pg", ("7", "@shops", "lisbon", "*@acme")),))
    continuing({"serve pg": ""}, (), tables=tables)
    await gateway._settled()
    assert continuing({"serve pg": ""}, (), tables=Outline()) == {7, 8, 9, 21}
    assert callers(rules, "pg") == set()
    assert continuing({}, ("serve pg",), deny=("7:pg",)) == {8, 9, 21}
    assert continuing({}, ()) == continuing({}, ("serve pg",)) == set()


@pytest.mark.parametrize("is_loaded", [True, False])
async def test_backup_and_restore_say_that_the_tables_are_missing(tmp_path, redis, redis_url, capsys, is_loaded):
    rules = rules_of(file := tmp_path / "gateway.toml")
    live = {"access": exposure(rules.access), "tunnels": rules.tunnels.status()}
    await redis.set(STATUS_LIVE, orjson.dumps(live if is_loaded else {}))
    await redis.hset(FORMAT, "format", 1)
    flags = [str(tmp_path / "saved"), "--redis", redis_url]
    assert main(["backup", *flags, *([] if is_loaded else ["--config", str(file)])]) == 0
    assert "no tables of `rmb-peer tunnels`" in capsys.readouterr().out
    await redis.flushdb()
    assert main(["restore", *flags]) == 0
    assert ("pg is for 7, prto" in capsys.readouterr().out) == is_loaded
