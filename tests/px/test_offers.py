"""The command that a member's problem offers ends that problem, and leaves the other members as they are."""

import asyncio

import pytest

from rmb_peer.px.cli import main
from rmb_peer.px.commands.bootstrap import add_members
from rmb_peer.px.problems import listed_problems
from tests.px.test_removal import px, start
from tests.support.offers import offered
from tests.support.ports import server_port
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def remedies(member, code):
    return [one.remedy for one in listed_problems(member.status()) if one.code == code]


async def paste(members, text, command, **placeholders):
    """Run the command at the member `a`."""
    words = offered(text, command, **placeholders, **{"CONFIG.json": members.folder / "a.json"})
    assert await asyncio.to_thread(main, words[1:]) == 0


async def test_a_cluster_is_founded_and_a_lost_majority_returns_by_itself(members):
    members.make("abc")
    members.start("ab")
    await until(lambda: members["a"].status()["carriers"] and members.settings("a").socket.exists())
    [remedy] = remedies(members["a"], "not_bootstrapped")
    await paste(members, remedy, "px members CONFIG.json found --without", NAME="c")
    await members.vote("ab")
    assert await members["a"].submit(b"kept") == 1

    await members.stop("b")
    [remedy] = await until(lambda: remedies(members["a"], "no_majority"))
    assert remedy.startswith("this ends by itself")
    assert offered(remedy, "px recover") == ["px", "recover", "--help"]
    members.start("b")
    assert await members["a"].submit(b"next") == 2
    await until(lambda: not remedies(members["a"], "no_majority"))


@pytest.mark.release
async def test_one_of_two_unlisted_or_removed_members_is_changed(members):
    await start(members, "abcde")
    await members.stop("de")
    file = members.folder / "a.json"
    complete = file.read_text()
    members.edit("a", lambda config: config.update(servers=config["servers"][:-2]))
    members["a"].reload()
    of_d, of_e = await until(lambda: remedies(members["a"], "voter_unlisted"))
    await paste(members, of_d, "px members CONFIG.json remove")
    await until(lambda: remedies(members["a"], "voter_unlisted"), equals=[of_e])

    assert await px(members, "members", "a", "remove", "e") == 0
    file.write_text(complete)
    members["a"].reload()
    members.start("de")
    [remedy] = await until(lambda: remedies(members["d"], "member_removed"))
    await paste(members, remedy, "px members CONFIG.json add")
    await members.vote("abcd")
    await until(lambda: [len(remedies(members[name], "member_removed")) for name in "de"], equals=[0, 1])


async def test_one_of_two_new_members_gets_a_vote(members):
    await start(members, "a")
    for name in "bc":
        add_members(members.folder, [f"{name}=127.0.0.1:{server_port()}"])
    members["a"].reload()
    members.start("bc")
    await until(lambda: len(remedies(members["a"], "member_without_vote")), equals=2)
    of_b, of_c = remedies(members["a"], "member_without_vote")
    await paste(members, of_b, "px members CONFIG.json add")
    await members.vote("ab")
    await until(lambda: remedies(members["a"], "member_without_vote"), equals=[of_c])
