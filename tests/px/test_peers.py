"""Who is connected, over what, and who votes."""

import socket

import pytest

from rmb_peer.px.cli import main
from rmb_peer.px.commands.bootstrap import add_members, write_member, write_root
from rmb_peer.px.transport import peers
from rmb_peer.px.transport.tcp import TcpCarrier
from tests.px.members import Words
from tests.support.ports import server_port
from tests.support.steady_clock import steady_clock
from tests.support.waiting import NEVER_S, until

pytestmark = pytest.mark.slow


def lead_nowhere(members, name: str, other: str, port: int) -> None:
    def change(content) -> None:
        next(one for one in content["servers"] if one["server_name"] == other)["addr"] = f"127.0.0.1:{port}"

    members.edit(name, change)


async def test_a_reader_that_nobody_can_dial(members) -> None:
    """It founds nothing and has no vote, but writes and reads."""
    members.make("ar")
    members.edit("r", lambda content: content["log"].update(reader=True))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        lead_nowhere(members, "a", "r", silent.getsockname()[1])
        members.start("ar")
        assert await members["r"].submit(b"one") == 1
    assert members["r"].status()["voters"] == ["a"]
    assert "is a reader" in members["a"].operate({"voters": ["a", "r"]})["error"]


@steady_clock()
async def test_tcp_is_used_where_quic_does_not_get_through(members, monkeypatch) -> None:
    """b hears no UDP, and cannot dial."""
    monkeypatch.setattr(peers, "CONNECT_S", 0.3)
    members.make("ab")
    members.edit("a", lambda content: content.update(retry_delay=0, log={"beat_ms": 20}))
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket(type=socket.SOCK_DGRAM) as deaf:
        deaf.bind(("127.0.0.1", members.settings("b").port))
        lead_nowhere(members, "b", "a", silent.getsockname()[1])
        members.start("ab")
        assert await members["a"].submit(b"one") == 1
    assert members["a"].status()["carriers"] == {"b": "tcp"}


async def test_a_member_that_was_only_away_is_dialled_over_quic_again(members, monkeypatch) -> None:
    """It comes back between the last attempt over QUIC and the first over TCP."""
    attempt, tried_tcp = peers._attempt, []

    async def away_until_tcp(carrier, peer):
        if peer.name == "b" and type(carrier) is TcpCarrier:
            tried_tcp.append(peer)
        if peer.name == "a" or not tried_tcp:
            raise TimeoutError
        return await attempt(carrier, peer)

    monkeypatch.setattr(peers, "_attempt", away_until_tcp)
    monkeypatch.setattr(peers, "CONNECT_S", NEVER_S)
    members.make("ab", carrier="quic")
    members.edit("a", lambda content: content.update(retry_delay=0))
    members.start("ab")
    await members.vote("ab")
    assert members["a"].status()["carriers"] == {"b": "quic"}


async def test_a_cluster_is_founded_without_a_member(members) -> None:
    """Only one that is missing can be left out."""
    members.make("abc")
    members.start("ab")
    await until(lambda: members["a"].status()["carriers"])
    assert "error" in members["a"].operate({"found_without": ["b"]})
    assert members["a"].operate({"found_without": ["c"]}) == {}
    await members.vote("ab")
    assert await members["b"].submit(b"one") == 1


async def test_a_member_is_added_without_a_stop_when_most_voters_ask(members) -> None:
    """With `changes_need_majority` one operator alone cannot do it."""
    members.make("ab", changes_need_majority=True)
    members.start("ab")
    await members.vote("ab")
    add_members(members.folder, [f"c=127.0.0.1:{server_port()}"])
    for name in "ab":
        members[name].reload()
    members.start("c")
    await until(lambda: all(members[name].status()["slots_behind"].get("c") == 0 for name in "ab"))
    assert "px members CONFIG.json add c" in members["a"].status()["warnings"][0]
    for name in "ac":
        assert members[name].operate({"voters": list("abc")}) == {}
        await members.fill(name, 2)
    assert members["c"].status()["voters"] == ["a", "b"]
    members["b"].operate({"voters": list("abc")})
    await members.vote("abc")


async def test_only_a_members_own_root_vouches_for_it(members) -> None:
    """b's certificate is by a root that a trusts, but not for this name; with the right one it gets in at once."""
    members.make("ab", carrier="quic")
    owner = members.folder / "owner"
    write_root(owner)
    members.edit("a", lambda content: content["servers"][0].update(ca_cert_path="owner/root.pem"))
    members.start("ab")
    await until(lambda: "its certificate is not accepted" in members["b"].status()["not_connected"]["a"])
    assert not members["a"].status()["carriers"]
    for file in write_member(owner, "b"):
        file.replace(members.folder / file.name)
        members["b"].reload()  # the first time, certificate and key do not fit
    await members.vote("ab")


async def test_members_with_other_rules_are_refused(members, monkeypatch) -> None:
    """They would build another state from the same messages."""
    members.make("ab")
    members.start("a")
    monkeypatch.setattr(Words, "name", "words/2")
    members.start("b")
    await until(lambda: "b runs words/2, a words/1" in members["b"].status()["not_connected"]["a"])


def test_certificates_step_by_step(tmp_path, capsys) -> None:
    """With the root's key elsewhere; nothing is overwritten unasked."""
    folder, key = str(tmp_path / "c"), ["--root-key", str(tmp_path / "safe")]
    node = ["certs", "node", folder, "alpha=10.0.0.1"]
    assert main(["certs", "root", folder, *key]) == 0
    assert [main(node + flags) for flags in ([], key, key, [*key, "--force"])] == [2, 0, 2, 0]
    assert main(["certs", "renew", folder, *key]) == main(["certs", "show", folder]) == 0
    assert "alpha.pem: alpha, 10.0.0.1; by CN=px c; until" in capsys.readouterr().out
