"""A removed member neither reads nor writes until it is added again, although every file still lists it."""

import asyncio
import shutil
from types import SimpleNamespace

import pytest

from rmb_peer.order.member import agreeing
from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.api.socket_client import MemberUnavailable, connected
from rmb_peer.px.cli import main
from rmb_peer.px.codec import decode_message, encode_message
from rmb_peer.px.commands import control
from rmb_peer.px.commands.member_change import MemberChange
from rmb_peer.px.core import events as ev
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.entries import Configuration, Submission
from rmb_peer.px.core.member import Member
from tests.px.test_snapshots import KEEP_BYTES, drop_the_beginning, little_memory  # noqa: F401
from tests.support.waiting import until

WITHOUT_C = Configuration(("a#1", "b#1"), removed=("c",))


async def px(members, command: str, name: str, *words) -> int:
    return await asyncio.to_thread(main, [command, str(members.folder / f"{name}.json"), *map(str, words)])


async def start(members, voters: str, readers: str = "", **log) -> None:
    members.make(voters + readers, **log)
    for name in voters + readers:
        members.edit(name, lambda content: content.update(retry_delay=0))
    for name in readers:
        members.edit(name, lambda content: content["log"].update(reader=True))
    members.start(voters + readers)
    await members.vote(voters)
    await members["a"].submit(b"before")
    await until(lambda: all(words.words for words in members.words.values()))
    await until(lambda: all(node.status()["leader"] for node in members.nodes.values()))


async def is_rejected(members, name: str, by: str) -> None:
    await until(lambda: all("was removed" in members[name].status()["not_connected"].get(other, "") for other in by))
    assert members.words[name].words in ([], ["before"])
    assert await px(members, "status", name) == 1
    assert await px(members, "send", name, "rejected") == 2
    async with connected(members.settings(name).socket) as line:
        with pytest.raises(MemberUnavailable, match="was removed"):  # as a gateway with ordered lists reports it
            await agreeing(line)


def member_with(*entries) -> Member:
    member = Member("a#1", {"a", "b", "c"}, lambda: 0)
    member.handle(ev.Received("b#1", msg.Chosen(1, entries)), 0)
    return member


@pytest.mark.ci_rows("follower")
@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower", "reader"])
async def test_a_member_that_removes_itself_exits_and_stays_out_until_it_is_added(members, role) -> None:
    voters = "ab" if role == "reader" else "abc"
    await start(members, voters, "c" if role == "reader" else "")
    leader = members["a"].status()["leader"]
    name = {"leader": leader, "follower": voters.replace(leader, "")[0], "reader": "c"}[role]
    others = voters.replace(name, "")
    assert await px(members, "members", name, "remove", name) == 0
    await until(members.tasks[name].done)
    await members[others[0]].submit(b"after")
    await members.stop("abc")
    members.start("abc")
    await is_rejected(members, name, others)
    assert await px(members, "members", others[0], "remove", name) == 0
    assert await px(members, "members", others[0], "add", name) == 0
    assert await members[name].submit(b"back") == 3
    await members.vote(voters)


@pytest.mark.release
async def test_a_removal_outlives_trimming_an_outage_and_a_restore(members) -> None:
    await start(members, "a", "bc", keep_bytes=KEEP_BYTES)
    await members.stop("bc")
    assert await px(members, "members", "a", "remove", "c") == 0
    await drop_the_beginning(members, "a")
    members.start("bc")
    await members["b"].read()
    assert members.words["b"].loads
    await is_rejected(members, "c", "ab")
    assert await px(members, "backup", "a", members.folder / "backup") == 0
    await members.stop("abc")
    for name in "ac":
        shutil.rmtree(members.settings(name).data)
    assert await px(members, "restore", "a", members.folder / "backup") == 0
    members.start("ac")
    await is_rejected(members, "c", "a")


@pytest.mark.release
async def test_a_removed_member_draws_no_empty_one_into_the_cluster_from_before_a_recovery(members) -> None:
    await start(members, "abc")
    await members.stop("c")
    assert await px(members, "members", "a", "remove", "c") == 0
    await members.stop("ab")
    shutil.rmtree(members.settings("b").data)
    assert await asyncio.to_thread(main, ["recover", str(members.settings("a").data), "--yes"]) == 0
    members.start("ac")
    await is_rejected(members, "c", "a")
    await members.stop("a")
    members.start("b")
    await until(lambda: "c was removed" in members["b"].status()["not_connected"].get("c", ""))
    members.start("a")
    await members.vote("ab")


@pytest.mark.release
async def test_an_empty_member_catches_up_from_one_that_was_once_removed(members) -> None:
    await start(members, "ab")
    assert await px(members, "members", "a", "remove", "b") == 0
    await members.stop("b")
    for _ in range(4):  # several catch-up responses
        await members["a"].submit(b" " * (1 << 20))
    members.start("b")
    assert await px(members, "members", "a", "set", "b") == 0
    await members.stop("a")
    shutil.rmtree(members.settings("a").data)
    members.start("a")
    assert await px(members, "members", "b", "add", "a") == 0
    assert await members["a"].read() == 5


@pytest.mark.slow
async def test_a_member_is_not_done_with_its_own_removal_while_the_voters_lack_it(members, monkeypatch, capsys) -> None:
    await start(members, "a", "b")
    await members.stop("b")
    members.edit("b", lambda content: content["log"].update(reader=False))
    members.start("b")
    await until(lambda: members["a"].status()["slots_behind"].get("b") == 0 and not members["a"].status()["readers"])
    handle = members["b"]._member.handle

    def without_entries(what, now_s):
        is_entry = type(what) is ev.Received and type(what.message) in (msg.Accept, msg.Chosen)
        return [] if is_entry else handle(what, now_s)

    with monkeypatch.context() as patch:
        patch.setattr(members["b"]._member, "handle", without_entries)
        await members["a"].submit(b"only at a")
        changing = asyncio.ensure_future(px(members, "members", "a", "set", "b"))
        await until(lambda: members["a"].status()["voters"] == ["b"])
        assert not MemberChange(members["a"].status(), ["a"], []).is_done(members["a"].status())
        state = members["a"].status()
        patch.setattr(control, "TIMEOUT_S", 2 * control.ASK_S)
        assert control._wait_for(SimpleNamespace(ask=lambda **_: state), lambda _: False, "another hint") is None
        assert "keep this member and its data until it exits" in capsys.readouterr().err
    assert await changing == 0
    assert members.words["b"].words == ["before", "only at"]


@pytest.mark.slow
async def test_a_removal_needs_a_majority_if_changes_do_and_may_name_an_unknown_member(members, capsys) -> None:
    await start(members, "ab", changes_need_majority=True)
    assert members["a"].operate({"voters": ["a", "b"], "remove": ["x"]}) == {}
    assert members["b"].operate({"voters": ["a", "b"], "remove": ["y"]}) == {}
    assert await px(members, "members", "b", "remove", "x") == 0
    assert members["b"].status()["removed"] == ["x"]
    assert "check the spelling" in capsys.readouterr().err


@pytest.mark.ci_rows("reader")
@pytest.mark.slow
@pytest.mark.parametrize("name", ["a", "d"], ids=["voter", "reader"])
async def test_a_change_is_reported_only_once_it_is_on_disk(members, monkeypatch, capsys, name) -> None:
    await start(members, "abc", "d")
    await until(lambda: members["a"].status()["slots_behind"] == dict.fromkeys("bcd", 0))
    answer = control.ControlConnection.ask

    def with_a_slow_disk(talk, **question):
        state = answer(talk, **question)
        if "status" in question and "c" in state["removed"]:
            monkeypatch.setattr(control, "TIMEOUT_S", 2 * control.ASK_S)
            state["slots_synced"] = state["slots"] - 1
        return state

    monkeypatch.setattr(control.ControlConnection, "ask", with_a_slow_disk)
    assert await px(members, "members", name, "remove", "c") == 1
    assert "disk" in capsys.readouterr().err
    await until(lambda: members[name].status()["slots_synced"] == members[name].status()["slots"])


def test_a_slot_counts_as_synced_once_a_majority_of_the_disks_has_it() -> None:
    voters = Configuration(("a#1", "b#1", "c#1"))
    member = member_with(voters, voters)
    (write,) = (one for one in member.handle(ev.Received("b#1", msg.Chosen(3, (voters,))), 0) if type(one) is ev.Write)
    (sent,) = (one for one in member.handle(ev.Received("b#1", msg.Beat(1)), 0) if type(one) is ev.Send)
    assert (sent.message.mark, sent.message.unsynced) == (3, 3)
    member.handle(ev.Synced(write.token), 0)
    for unsynced in (3, 1, 0):
        member.handle(ev.Received("b#1", sent.message._replace(unsynced=unsynced)), 0)
        assert member.replica.synced_by_majority({}) == 3 - unsynced


def test_a_removed_member_learns_only_how_much_of_the_log_is_on_disk() -> None:
    member = member_with(Configuration(("a#1", "b#1", "c#1")), Configuration(("a#1", "b#1", "c#1")))
    actions = member.handle(ev.Received("b#1", msg.Chosen(3, (WITHOUT_C,))), 0)
    assert 0 < member.removals.rejects_as_of("c") < 3
    (write,) = (action for action in actions if type(action) is ev.Write)
    member.handle(ev.Synced(write.token - 1), 0)
    assert member.removals.rejects_as_of("c") == 2
    member.handle(ev.Synced(write.token), 0)
    assert member.removals.rejects_as_of("c") == 3


def test_a_submission_is_rejected_when_an_outdated_member_forwards_it() -> None:
    removals = member_with(WITHOUT_C).removals
    for origin in ("c#2", "d#1"):
        forwarded = msg.Submit((Submission(b"client", 1, (b"text",), origin),), passed_on=True)
        assert removals.may_receive("b#1", forwarded) == (origin == "d#1")


def test_entries_and_snapshots_of_an_older_release_end_no_removal() -> None:
    older = Configuration(("a#1", "b#1", "d#1"))
    member = member_with(WITHOUT_C, older)
    member.handle(ev.Received("b#1", member.replica.state.snapshot(9)._replace(configuration=older)), 0)
    assert (member.replica.acceptor.mark, member.replica.state.removed()) == (9, ("c",))


def test_a_voter_that_a_released_journal_dropped_keeps_its_access() -> None:
    assert not member_with(Configuration(("a#1", "c#1")), Configuration(("a#1",))).removals.rejects_as_of("c")


@pytest.mark.parametrize(("removed", "items"), [(None, []), ((), ["#removed:"]), (("c",), ["#removed:", "#removed:c"])])
def test_removals_use_only_fields_that_older_releases_keep(removed, items) -> None:
    chosen = msg.Chosen(1, (Configuration(("a#1",), ("b",), removed=removed),))
    entry = pb.Entry(configuration=pb.Configuration(voters=["a#1"], invited=["b", *items]))
    assert pb.Message.FromString(encode_message(chosen)).chosen.entries == [entry.SerializeToString()]
    assert decode_message(encode_message(chosen))[1] == chosen
