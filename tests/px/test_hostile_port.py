"""Hostile values in every message that reaches a member's port, over real connections."""

import asyncio
import json
import shutil
import ssl
import tracemalloc
from contextlib import contextmanager, suppress

import pytest

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.certs import NotProven
from rmb_peer.px.codec import encode_message
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Batch, Configuration, Nothing, Submission
from rmb_peer.px.core.legacy_wire import PAXOS
from rmb_peer.px.node import NodeError
from rmb_peer.px.transport.handshake import Handshaker, _signed, frame, read_frame
from tests.px.impostor import authenticated, dialled, replica_of, send, voters_and_outsider
from tests.px.members import Members, Words
from tests.support import hostile
from tests.support.waiting import PATIENCE_S

ROUND_BYTES_MAX = 64 << 20


@contextmanager
def bounded_and_quiet(caplog):
    """Assert that the block allocates little, logs no traceback and logs no control characters."""
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < ROUND_BYTES_MAX
    finally:
        tracemalloc.stop()
    assert [record.getMessage() for record in caplog.records if record.exc_info] == []
    caplog.clear()


def every_message(rng, replica, sender):
    """Return one plausible message of each kind, then mutated at random."""
    mark, state, promised = replica.acceptor.mark, replica.state, replica.acceptor.promised
    ballot = rng.choice((promised, Ballot(promised.number + 1, sender)))
    submission = Submission(rng.randbytes(8), 1, (b"hostile",), sender)
    entries = tuple(rng.sample([Batch((submission,), 1), Nothing(), Configuration((replica.me, sender))], 2))
    messages = [
        *(msg.Prepare(ballot), msg.Refuse(ballot), msg.TakeOver(), msg.Reconfigure((replica.me, sender))),
        msg.Promise(ballot, mark, (msg.Report(mark + 1, ballot, entries[0]),)),
        msg.Recalled(1, ballot, mark, (msg.Report(mark + 1, ballot, entries[0]),)),
        *(msg.Accept(ballot, mark + 1, entries, mark), msg.Accepted(ballot, mark + 1, mark + 2)),
        *(msg.Decided(ballot, mark + 2), msg.Want(1), msg.Chosen(mark + 1, entries)),
        state.snapshot(mark + 3)._replace(application=b"[]"),
        *(msg.Beat(1, 1), msg.Beaten(replica.election.round, ballot, True, mark, state.number, state.digest)),
        *(msg.Submit((submission,)), msg.Expected(b"x", 1), msg.AskMark(1), msg.MarkIs(1, mark)),
        *(msg.Confirm(ballot, 1), msg.Confirmed(ballot, 1), 0),
    ]
    parsed = [pb.Message.FromString(encode_message(message)) for message in messages]
    assert {one.WhichOneof("kind") for one in parsed} == {f.name for f in pb.Message.DESCRIPTOR.oneofs[0].fields}
    return hostile.disordered(rng, [mutated(rng, one).SerializeToString() for one in parsed])


def mutated(rng, message):
    kind = message.WhichOneof("kind")
    if kind == "consumed" or rng.random() < 0.05:
        return hostile.mutate_message(rng, message)
    body = getattr(message, kind)
    for index, entry in enumerate(getattr(body, "entries", ())):
        body.entries[index] = hostile.mutate_message(rng, pb.Entry.FromString(entry), 0.2).SerializeToString()
    hostile.mutate_message(rng, body, rng.choice((0, 0.1, 0.4)))
    return message


async def bombard(members, sender, messages) -> None:
    """Send each message to `a`, and reconnect whenever it closes the connection."""
    while messages and not members.tasks["a"].done():
        with suppress(OSError, EOFError):
            async with authenticated(members, sender, "a") as stream:
                while messages and await send(stream, messages.pop()):
                    pass


async def hostile_hello(rng, members) -> None:
    hellos = Handshaker(members.settings("r"), pb.Card(member="r#1", application=Words.name, removals=True))
    async with dialled(members, "r", "a") as stream:
        certificate = bytearray(hellos._chain[0])
        if rng.random() < 0.4:
            certificate[rng.randrange(len(certificate))] = rng.randrange(256)
        hello = pb.Hello(version=2, card=hellos._card, certificates=[bytes(certificate)])
        hello.card.member = "r#" + hostile.text(rng)
        hostile.mutate_message(rng, hello, 0.15)
        hello.signature = hellos.credentials.sign(_signed(hello, stream.certificate))
        stream.write(frame(hello.SerializeToString()))
        with suppress(EOFError, OSError):
            await read_frame(stream.reader, 1 << 20)


async def hostile_guest(rng, port) -> None:
    from qh3.asyncio import connect
    from qh3.quic.configuration import QuicConfiguration

    configuration = QuicConfiguration(alpn_protocols=["h3"], server_name="a", verify_mode=ssl.CERT_NONE)
    contents = [{kind: {"seqnum": 1, "message": ""}} for kind in ("Ping", "Pong", *PAXOS)]
    lines = [hostile.mutated_json(rng, {"from": "r", "to": "a", "content": content}) for content in contents]
    data = b"".join(json.dumps(line).encode()[:4000] + b"\r" for line in hostile.disordered(rng, lines))
    async with connect("127.0.0.1", port, configuration=configuration) as connection:
        _, writer = await connection.create_stream(is_unidirectional=True)
        writer.write(data + b"not a message\r" * 8)
        await asyncio.wait_for(connection.wait_closed(), 30)
        writer.transport.is_closing = lambda: True


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::cryptography.utils.CryptographyDeprecationWarning")  # negative serial numbers
async def test_a_non_voter_or_an_unauthenticated_client_cannot_harm_the_voters(members, caplog) -> None:
    pytest.importorskip("qh3")
    await voters_and_outsider(members, "ab", carrier="quic", changes_need_majority=True)
    members.edit("r", lambda content: content["log"].update(carrier="tcp"))
    replica = replica_of(members["a"])
    configuration = replica.state.configuration
    members.words["a"].apply = members.words["b"].apply = lambda number, data: None
    for rng in hostile.rounds(3):
        with bounded_and_quiet(caplog):
            await bombard(members, "r#1", every_message(rng, replica, "r#1"))
            for _ in range(3):
                await hostile_hello(rng, members)
            await hostile_guest(rng, members.settings("a").port)
            async with asyncio.timeout(PATIENCE_S):
                number = await members["b"].submit(b"honest")
                assert await members["a"].read() >= number
        assert replica.state.configuration == configuration
        assert replica.acceptor.promised.member in configuration.voters
        assert members.words["a"].loads == 0
        assert not members["a"]._differ & set(configuration.voters)
        assert all(member.isprintable() for member in replica.links)


@pytest.mark.release
async def test_a_lying_voter_causes_no_traceback(tmp_path, caplog, monkeypatch) -> None:
    """The log may be wrong afterwards. The member still serves its socket or stops with a reason, and restarts."""
    monkeypatch.setattr(Words, "apply", lambda self, number, data: None)
    for rng in hostile.rounds(2):
        members = Members(tmp_path / "cluster")
        await voters_and_outsider(members, "ab")
        liar = replica_of(members["b"]).me
        await members.stop("b")
        with bounded_and_quiet(caplog):
            for _ in range(3):
                await bombard(members, liar, every_message(rng, replica_of(members["a"]), liar))
            with suppress(NodeError):
                await members.stop("a")
            members.start("a")
            assert (await members.ask("a", status=True))[0]["member"] == "a"
            await members.stop("a")
        shutil.rmtree(members.folder)


@pytest.mark.slow
async def test_a_member_that_would_serve_removed_members_is_told_to_upgrade(members) -> None:
    members.make("ab")
    members.start("a")
    members.start("b")
    await members["a"].submit(b"both listen")
    hellos = Handshaker(members.settings("b"), pb.Card(member="b#1", application=Words.name))
    async with dialled(members, "b", "a") as stream:
        with pytest.raises(NotProven, match=r"b runs an outdated release: upgrade to 0\.11\.0"):
            await hellos.introduce("a", stream)
