"""Who may ask what: the rules of the operator, and what strangers hear."""

import time
from typing import Any

import pytest

from rmb_peer.gateway.access_control import known_commands
from rmb_peer.gateway.access_control.access import Access, Groups, topic_twins
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.configuration.site_files import read_config_file
from tests.support.direct_peer import direct_peer
from tests.support.gateways import running_node
from tests.support.scripted_relay import scripted_relay


@pytest.mark.parametrize(
    ("rules", "twin", "command", "may"),
    [
        ({}, 7, "vm.delete", True),
        ({"allow": ["7:vm.*"]}, 7, "vm.delete", True),
        ({"allow": ["7:vm.*"]}, 7, "vm", False),
        ({"allow": ["7:vm.*"]}, 8, "vm.delete", False),
        ({"allow": ["7:vm.*"]}, 7, "other", False),
        ({"allow": ["7:vm.*", "8,9:*"]}, 9, "vm.delete", True),
        ({"allow": ["7:a,b.*.c"]}, 7, "b.x.c", True),
        ({"allow": ["7:a,b.*.c"]}, 7, "b.c", False),
        ({"allow": ["7:a,b.*.c"]}, 7, "ab.x.c", False),
        ({"allow": ["*:status"]}, 1, "status", True),
        ({"allow": ["*:a.c"]}, 1, "abc", False),
        ({"deny": ["7:vm.*"]}, 7, "vm.delete", False),
        ({"deny": ["7:vm.*"]}, 8, "vm.delete", True),
        ({"allow": ["7:*"], "deny": ["*:vm.delete"]}, 7, "vm.delete", False),
        ({"allow": ["ops,9:*"], "group": ["ops=7,8"]}, 8, "x", True),
        ({"allow": ["ops,9:*"], "group": ["ops=7,8"]}, 10, "x", False),
        ({"allow": ["ops:*"], "group": ["ops="]}, 7, "x", False),
    ],
)
def test_rules(rules: dict[str, list[str]], twin: int, command: str, may: bool) -> None:
    """No rule in `allow`: everybody may all. `deny` wins."""
    access = Access.read(*(rules.get(name, ()) for name in ("allow", "deny", "group")))
    assert access.permits(twin, command) is may


@pytest.mark.parametrize(
    "text", ["", "7", "7:", ":vm", "7:vm:x", "X:vm", "0:vm", "4294967296:vm", "7,,8:vm", "-1:vm", "7:a,,b"]
)
def test_what_is_no_rule_is_shown(text: str) -> None:
    """A rule that means nothing must not let everybody in, or nobody."""
    with pytest.raises(
        BadRequest, match=r"expected TWINS:COMMANDS|is not a twin id|there is no group 'X'; known are ops"
    ):
        Access.read([text], (), ["ops=7"])


def test_many_wildcards_cost_nothing() -> None:
    """Strangers choose the command; a pattern with several `*` must not make them expensive."""
    access = Access.read(["7:" + "a*" * 30 + "b"], (), ())
    began_s = time.thread_time()
    assert not access.permits(7, "a" * 255)
    assert time.thread_time() - began_s < 1


@pytest.mark.parametrize(
    ("text", "allow", "group"),
    [
        ('allow = ["7:vm.*", "8, 9:*"]', ("7:vm.*", "8,9:*"), ()),
        ('allow = "7:vm.*, 8,9:*"', ("7:vm.*", "8,9:*"), ()),
        ('allow = "ops:*"\n[group]\nops = [7, 8]\nbob = 9', ("ops:*",), ("ops=7,8", "bob=9")),
        ('allow = "ops:*"\ngroup = ["ops=7,8"]', ("ops:*",), ("ops=7,8",)),
    ],
)
def test_rules_in_a_file(text: str, allow: tuple[str, ...], group: tuple[str, ...], tmp_path: Any) -> None:
    """As people write them."""
    (tmp_path / "gateway.toml").write_text(text)
    config = config_of([("file", read_config_file(tmp_path / "gateway.toml"))])
    assert (config.allow, config.group) == (allow, group)


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"allow": ["Nobody:x"]}, "file: rule 'Nobody:x': there is no group 'Nobody'; known are none"),
        ({"deny": ["x"]}, "file: rule 'x': expected TWINS:COMMANDS"),
        ({"group": {"ops": ["X"]}}, "file: group 'ops=X': there is no group 'X'"),
        ({"group": {"ops": ["1x"]}}, "file: group 'ops=1x': '1x' is not a twin id"),
        ({"group": {"a": ["b"], "b": ["a"]}}, "file: a group must not contain itself"),
        ({"topic_peers": ["@ops"]}, "file: topic-peers: there is no group '@ops'"),
        ({"allow": 7}, "allow must be a list of rules"),
    ],
)
def test_a_wrong_rule_keeps_the_gateway_from_starting(settings: dict[str, Any], said: str) -> None:
    """The error names the rule and where it stands."""
    with pytest.raises(BadRequest) as caught:
        config_of([("file", settings)])
    assert said in str(caught.value)


async def test_who_may_not_ask_hears_it() -> None:
    """Nothing reaches the service, nor a built-in command; the refusal is counted. Our own twin may ask everything."""
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url], deny=("*:vm.*,rmb.*",)) as node,
        direct_peer(registry, relay.url, encrypted=True) as peer,
    ):
        for command in ("vm.delete", "rmb.version"):
            await peer.send(peer.request(node.twin.id, command, b"1"))
            answer = await peer.receive()
            assert answer.error.code == 403
            assert answer.error.message == f"twin {peer.twin.id} is not allowed to call '{command}'"
        assert node.endpoint.counts["NotAllowed"] == 2
        await peer.send(peer.request(node.twin.id, "status", b"1"))
        await node.popped("msgbus.status")
        node.request(node.twin.id, cmd="vm.delete")
        await node.popped("msgbus.vm.delete")


async def test_only_known_commands() -> None:
    """One that no service announced is answered with 404, one of a new service or in a rule is taken."""
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url], allow=("*:*", "*:named.*"), known_commands_only=True) as node,
        direct_peer(registry, relay.url, encrypted=True) as peer,
    ):
        for payload in (b"1", bytes(400_000)):
            await peer.send(peer.request(node.twin.id, "new", payload))
            answer = await peer.receive()
            assert (answer.error.code, answer.error.message) == (404, "unknown command 'new'")
        assert not node.database.entries("msgbus.new")
        node.database.redis.sadd(keys.COMMANDS, "new")
        for command in ("new", "named.x"):
            await peer.send(peer.request(node.twin.id, command, b"1"))
            await node.popped(f"msgbus.{command}")


async def test_a_command_stays_known_if_it_leaves_the_cache_during_its_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url], known_commands_only=True) as node,
        direct_peer(registry, relay.url, encrypted=True) as peer,
    ):
        node.database.redis.sadd(keys.COMMANDS, "served", "other")
        known, announced = node.inbound._known, node.queues.announced
        await known.learn(["served"])

        async def overtaken(commands: list[str]) -> list[bool]:
            monkeypatch.setattr(node.queues, "announced", announced)
            monkeypatch.setattr(known, "_clock", lambda: time.monotonic() + known_commands.KEPT_S)
            await known.learn(["other"])  # as for a large request or a durable message
            return await announced(commands)

        monkeypatch.setattr(node.queues, "announced", overtaken)
        for command in ("served", "missing"):
            await peer.send(peer.request(node.twin.id, command, b"1"))
        assert (await peer.receive()).error.message == "unknown command 'missing'"
        await node.popped("msgbus.served")


def test_site_names_in_rules_fail_closed() -> None:
    """An unresolved name allows nobody, and denies its commands to everybody."""
    ids: dict[str, int] = {}
    access = Access.read(["ops:*", "9:*"], ["porto:vm.*"], ["ops=lisbon,8"]).resolved_by(ids.get)
    assert access.site_names == {"lisbon", "porto"}
    assert [twin for twin in (7, 8, 9) if access.permits(twin, "echo")] == [8, 9]
    assert [twin for twin in (7, 8, 9) if access.permits(twin, "vm.stop")] == []
    ids |= {"lisbon": 7, "porto": 9}
    assert [twin for twin in (6, 7, 8, 9) if access.permits(twin, "echo")] == [7, 8, 9]
    assert [twin for twin in (6, 7, 8, 9) if access.permits(twin, "vm.stop")] == [7, 8]


def test_a_group_hides_a_site_of_the_same_name() -> None:
    access = Access.read(["ops:*"], (), ["ops=8"]).resolved_by({"ops": 7}.get)
    assert (access.permits(7, "echo"), access.permits(8, "echo"), access.site_names) == (False, True, set())


def test_a_group_is_expanded_in_groups_and_topic_settings() -> None:
    groups = {"staff": ["ops", 900], "ops": [2]}
    settings = {"group": groups, "allow": ["staff:vm.*"], "topic_members": ["news=staff"], "topic_peers": ["ops", 5]}
    config, taken = config_of([("file", settings)]), {"ops": 66}.get
    assert config.site_names() == set()
    assert [twin for twin in (2, 66, 900) if config.access.resolved_by(taken).permits(twin, "vm.stop")] == [2, 900]
    assert topic_twins(config.topic_members, Groups(config.group), taken) == {"news": {2, 900}}
    assert config.topic_peer_sites == (2, 5)
