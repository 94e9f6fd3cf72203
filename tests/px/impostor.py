"""A client that holds a member's certificate and sends whatever a test gives it."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.codec import encode_message
from rmb_peer.px.core.messages import Beat
from rmb_peer.px.transport.handshake import Handshaker, frame, read_frame
from rmb_peer.px.transport.tcp import make_carriers
from tests.px.members import Words
from tests.support.waiting import PATIENCE_S

BARRIER = 2**62 + 12345


@asynccontextmanager
async def dialled(members, name, target):
    """Yield a stream from `name` to `target`, before the px handshake."""
    settings = members.settings(name)
    peer = next(peer for peer in settings.peers if peer.name == target)
    with closing(await make_carriers(settings)[0].connect(peer)) as stream:
        yield stream


@asynccontextmanager
async def authenticated(members, member, target):
    """Yield an authenticated stream from the member with this id."""
    name = member.partition("#")[0]
    async with dialled(members, name, target) as stream:
        card = pb.Card(member=member, application=Words.name, removals=True)
        await Handshaker(members.settings(name), card).introduce(target, stream)
        yield stream


async def send(stream, *messages) -> bool:
    """Send messages or their bytes, and wait until they are handled. Return False if the connection was closed."""
    for message in (*messages, Beat(BARRIER)):
        stream.write(frame(message if isinstance(message, bytes) else encode_message(message)))
    with suppress(EOFError, OSError):
        async with asyncio.timeout(PATIENCE_S):
            while pb.Message.FromString(await read_frame(stream.reader, 1 << 30)).beaten.round != BARRIER:
                pass
            return True
    return False


async def voters_and_outsider(members, voters, **log) -> None:
    """Start the voters. They list `r` as an ordinary server, but it has no vote and is not running."""
    members.make(voters + "r", **log)
    members.start(voters)
    for name in voters:
        members[name].operate({"found_without": ["r"]})
    await members.vote(voters)
    await members[voters[0]].submit(b"first")


def replica_of(node):
    return node._member.replica
