"""What messages may look like, and what is not let in."""

import asyncio
import os

import pytest
from nacl.signing import SigningKey
from nats.protocol.command import hpub_cmd, pub_cmd

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.headers import serialize
from rmb_peer.bridges.core.records import Record, encode
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.core.signatures import sign
from rmb_peer.protocol.errors import PeerError
from tests.support.bridges import NETWORK, sides
from tests.support.nats import make_stream
from tests.support.waiting import until

HEADERS = {
    "none": (),
    "one": ((b"Trace-Id", b"abc"),),
    "repeated and mixed": ((b"A", b"1"), (b"a", b"2"), (b"A", b"3"), (b"Name", "Größe 大".encode()), (b"Empty", b"")),
    "twenty": tuple((f"H{number}".encode(), b"x" * number) for number in range(20)),
    "control": tuple(
        (name, value)
        for name, value in (
            (b"Nats-Msg-Id", b"mine"),
            (b"Nats-Expected-Stream", b"PLANT"),
            (b"Nats-Rollup", b"sub"),
        )
    ),
}


async def publish(side, subject, payload, headers):
    client = await side.connection.client()
    block = serialize(headers)
    await client.write(hpub_cmd(subject, "", block, payload) if block else pub_cmd(subject, "", payload))
    await client.flush()


@pytest.mark.release
async def test_payloads_and_headers_arrive_equal(tmp_path):
    """Also when a third side reads them back from where they were stored."""
    async with sides(tmp_path, 3) as (a, b, c):
        for side in (a, b, c):
            await make_stream(side.connection, "PLANT", "plant.>", allow_rollup_hdrs=True)
        a.publish(Publication("plant.>", "PLANT", None))
        sent = []
        for number, size in enumerate((0, 1, 3_900, 4_096, 65_536, 1024 * 1024 - 2_000)):
            for headers in HEADERS.values():
                if size < 1_000_000 or not headers:
                    subject = f"plant.{len(sent)}"
                    own = tuple((k, v + str(len(sent)).encode()) if k == b"Nats-Msg-Id" else (k, v) for k, v in headers)
                    sent.append((subject, os.urandom(size), own))
                    await publish(a, *sent[-1])
            assert number >= 0
        async with b.following(a, "plant.>", readers=None) as follower:
            await b.until_stored("PLANT", len(sent))
            b.publish(followers=[follower])
            a.reachable = False
            async with c.following(a, "plant.>", also=(2,)):
                await c.until_stored("PLANT", len(sent))
        for side in (b, c):
            assert [(one.subject, one.payload, one.headers) for one in await side.records("PLANT")] == sent


class Liar:
    """Answers questions with whatever it likes."""

    def __init__(self, records, **answer):
        self.records, self.answer_ = records, answer

    async def answer(self, twin, data):
        question = MessagesRequest.from_bytes(data)
        if not question.stream:
            return Reply(streams=["PLANT"]).to_bytes()
        await asyncio.sleep(0.01)
        return Reply("PLANT", 1, question.after, self.records, **self.answer_).to_bytes()


def record(author, **other):
    fields = {
        "network": NETWORK, "author": author, "stream": "PLANT", "incarnation_ns": 1, "sequence": 1, "timestamp_ns": 1,
        "subject": "plant.a", "headers": (), "payload": b"evil",
    }  # fmt: skip
    return Record(**fields | other)


STRANGER = SigningKey(b"s" * 32)


@pytest.mark.ci_rows("not wanted")
@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        lambda key: (encode(record(bytes(key.verify_key))), bytes(64)),
        lambda key: (encode(record(bytes(key.verify_key))), _signed(STRANGER, record(bytes(key.verify_key)))[1]),
        lambda key: _signed(STRANGER, record(bytes(STRANGER.verify_key))),
        lambda key: _signed(key, record(bytes(key.verify_key), network="other")),
        lambda key: _signed(key, record(bytes(key.verify_key), stream="OTHER")),
        lambda key: _signed(key, record(bytes(key.verify_key), incarnation_ns=2)),
        lambda key: _signed(key, record(bytes(key.verify_key), subject="other.x")),
        lambda key: (_signed(key, record(bytes(key.verify_key)))[0][:-1], b""),
        lambda key: (b"", b""),
    ],
    ids=["tampered", "signed by another", "of another author", "of another network", "of another stream",
         "of another incarnation", "not wanted", "truncated", "empty"],
)  # fmt: skip
async def test_what_is_not_let_in(tmp_path, make):
    """Nothing is stored."""
    async with sides(tmp_path) as (a, b):
        await make_stream(b.connection, "ALL", "plant.>", "other.>")
        a.server = Liar([make(a.key)], through=1)
        async with b.following(a, "plant.>") as follower:
            await until(lambda: b.asked >= 6)
            assert follower.counts["stored"] == 0
        assert await b.stored("ALL") == []


def _signed(key, record):
    data = encode(record)
    return data, *sign(key, [data])


@pytest.mark.release
@pytest.mark.parametrize(
    "noise", [b"", b"\xff" * 30, MessagesRequest("other", b"k" * 32, ("a",)).to_bytes(), os.urandom(200)]
)
async def test_questions_of_strangers(tmp_path, noise):
    """They are answered with an error, and counted."""
    async with sides(tmp_path) as (a, _):
        server = a.publish(Publication("plant.>", "PLANT", None))
        with pytest.raises(PeerError):
            await server.answer(9, noise)
        assert sum(server.counts.values()) == 1
