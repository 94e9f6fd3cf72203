"""A real subscription on a real NATS server, whose author and holders are scripted."""

import asyncio
from contextlib import asynccontextmanager

from nacl.signing import SigningKey

from rmb_peer.bridges.core.records import Record, encode
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.messages.subscriber import Subscription
from rmb_peer.bridges.nats.target import Target
from rmb_peer.protocol.errors import RefusedByRelay
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.bridges import new_follower

NETWORK = "tests"


class SavedPositions(dict):
    """Positions that outlive a follower, as a file or Redis would."""

    async def load(self, name):
        return self.get(name)

    async def save(self, name, text):
        self[name] = text

    async def load_all(self):
        return dict(self)


class Author:
    """Serves the same messages in each of its streams; `messages` maps a sequence to subject, headers and payload."""

    def __init__(self, seed=1, streams=("S",)):
        self.key = SigningKey(bytes([seed]) * 32)
        self.public_key = bytes(self.key.verify_key)
        self.streams = streams
        self.messages = {}
        self.online = True

    def add(self, subject, headers=(), sequence=None):
        sequence = sequence or max(self.messages, default=0) + 1
        self.messages[sequence] = (subject, headers, b"%d" % sequence)

    def signed(self, record):
        data = encode(record)
        return data, self.key.sign(data).signature

    def record(self, stream, sequence):
        return Record(NETWORK, self.public_key, stream, 1, sequence, 1, *self.messages[sequence])

    def reply(self, question, without=()):
        """The response of the author, or of a holder that lacks the sequences in `without`."""
        if not question.stream:
            return Reply(streams=self.streams)
        after = question.after
        if question.bookmark:  # like a real holder, it begins again if the bookmark is not one of its own
            after = int(question.bookmark) if question.bookmark.isdigit() else 0
        sequences = [one for one in self.messages if one > after and one not in without]
        records = [self.signed(self.record(question.stream, one)) for one in sequences]
        through = max([after, *self.messages])
        as_holder = {} if question.bookmark is None else {"bookmark": b"%d" % through, "hops": 1}
        return Reply(question.stream, 1, after, records, through, **as_holder)

    def __call__(self, question):
        if not self.online:
            raise RefusedByRelay(503, "offline")
        return self.reply(question)


@asynccontextmanager
async def subscribed(connection, author, subject, peers=None, positions=None):
    """Run a follower. `peers` are functions from a request to a response: the author's, then those of the holders."""
    peers = peers or [author]

    async def ask(twin, command, payload, timeout_s):
        await asyncio.sleep(0.005)  # the network
        reply = peers[twin - 1](MessagesRequest.from_bytes(payload))
        return reply if isinstance(reply, bytes) else reply.to_bytes()

    subscription = Subscription(author.public_key, tuple(range(1, len(peers) + 1)), subject)
    positions = SavedPositions() if positions is None else positions
    follower = new_follower(subscription, ask, Target(connection), positions)
    owner = asyncio.current_task()
    running = asyncio.create_task(follower.run())
    running.add_done_callback(lambda task: task.cancelled() or owner.cancel())  # a crash ends the test at once
    try:
        yield follower
    finally:
        await end_tasks([running])
        if not running.cancelled():
            raise AssertionError("the follower has ended") from running.exception()
