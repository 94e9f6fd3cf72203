"""A certified member without a vote cannot influence consensus, and a faulty voter gets a clear error."""

import asyncio

import pytest

from rmb_peer.px.core import admission
from rmb_peer.px.core import events as ev
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Batch, Configuration, Submission
from rmb_peer.px.core.member import Member
from rmb_peer.px.node import NodeError
from rmb_peer.px.transport.handshake import LENGTH
from tests.px.impostor import authenticated, replica_of, send, voters_and_outsider
from tests.support.waiting import until


def forged(origin="r#1"):
    return Submission(b"x", 1, (b"forged",), origin)


async def test_a_non_voter_cannot_write_the_log_stall_it_or_name_another_origin(members, caplog) -> None:
    await voters_and_outsider(members, "a")
    replica = replica_of(members["a"])
    mark, promised = replica.acceptor.mark, replica.acceptor.promised
    async with authenticated(members, "r#1", "a") as stream:
        assert await send(
            stream,
            msg.Chosen(mark + 1, (Batch((forged(),), 0),)),
            replica.state.snapshot(mark + 9)._replace(configuration=Configuration(("r#1",)), application=b"[]"),
            msg.Prepare(Ballot(2**62 - 1, "r#1")),
            msg.Beaten(2**62, Ballot(9, "r#1"), True, 2**60, 0, b""),
            msg.Submit((forged(replica.me),)),
            msg.Submit((forged(replica.me),), passed_on=True),
        )
        assert (replica.acceptor.mark, replica.acceptor.promised, replica.marks["r#1"]) == (mark, promised, mark)
        assert await members["a"].submit(b"second") == 2
        stream.write(LENGTH.pack(21 << 20))
        assert not await send(stream), "only voters may send snapshots, so only they may send that much"
    assert members["a"].status()["rejected"] == {"r": 6}
    assert caplog.messages.count("rejected a message") == 3


@pytest.mark.slow
async def test_a_false_acknowledgement_does_not_fill_the_send_buffer(members) -> None:
    await voters_and_outsider(members, "a")
    await members["a"].submit(bytes(1 << 20))
    slot = replica_of(members["a"]).acceptor.mark
    async with authenticated(members, "r#1", "a") as stream:
        stream.reader._transport.pause_reading()
        sending = asyncio.ensure_future(send(stream, *[2**60, msg.Want(slot)] * 64, msg.TakeOver()))
        await until(lambda: members["a"].status()["rejected"])
        assert members["a"]._links.line_for_old("r#1").stream.unsent() < 10 << 20
        sending.cancel()


@pytest.mark.parametrize("configured", [False, True])
def test_an_isolated_voter_learns_from_new_voters_but_never_from_a_configured_reader(configured) -> None:
    member = Member("a#1", {"a", "b"}, lambda: 0)
    member.replica.readers = {"r"} if configured else set()
    member.handle(ev.Received("b#1", msg.Chosen(1, (Configuration(("a#1", "b#1")),))), 0)
    news = ev.Received("r#1", msg.Chosen(2, (Configuration(("a#1", "r#1")),)))
    assert member.handle(news, 0) == [ev.Rejected("r#1", "Chosen", admission.NOT_A_VOTER)]
    assert bool(member.handle(ev.Received("r#1", msg.Reconfigure(("r#1",))), 0)) == configured
    for _ in range(admission.ISOLATED_BEATS + 1):
        member.expire(max(0, member.deadline()))
    member.handle(news, member.deadline())
    assert member.replica.acceptor.mark == (1 if configured else 2)


async def test_a_cluster_is_created_without_a_configured_reader(members) -> None:
    members.make("ar")
    members.edit("a", lambda content: content["servers"][0].update(reader=True))
    members.start("ar")
    assert await members["r"].submit(b"one") == 1
    assert members["a"].status()["voters"] == ["a"]
    assert "is a reader" in members["a"].operate({"voters": ["a", "r"]})["error"]


@pytest.mark.slow
async def test_a_snapshot_that_cannot_be_loaded_is_reported_and_not_stored(members, caplog) -> None:
    await voters_and_outsider(members, "ab")
    replica, other = replica_of(members["a"]), replica_of(members["b"]).me
    await members.stop("b")
    async with authenticated(members, other, "a") as stream:
        await send(stream, replica.state.snapshot(99)._replace(application=b"\xff"))
    del members.nodes["a"]
    with pytest.raises(NodeError, match="after a message from b: words/1 cannot load the snapshot"):
        await members.tasks.pop("a")
    assert not any(record.exc_info for record in caplog.records)
    members.start("ab")
    assert await members["a"].submit(b"second") == 2
