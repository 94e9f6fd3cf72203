"""Bucket subscriptions to a hostile author and holder, beside one to an honest author, with a real S3 server."""

import asyncio
import json
import re
import sqlite3
from contextlib import asynccontextmanager
from itertools import count

import pytest
import pytest_asyncio
from blake3 import blake3
from nacl.signing import SigningKey

from rmb_peer.bao.core import encode_outboard
from rmb_peer.bridges.configuration.bucket_settings import BucketPublication, BucketSettings, BucketSubscription
from rmb_peer.bridges.core.changes import GONE, Change, encode
from rmb_peer.bridges.core.object_requests import OBJECTS, BytesQuestion, ObjectsQuestion, ObjectsReply, bytes_answer
from rmb_peer.bridges.identity.authors import Authors
from rmb_peer.bridges.objects import publisher_db, subscriber_db
from rmb_peer.bridges.objects.buckets import BucketManager
from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.bridges.s3.store import CONNECTIONS
from rmb_peer.bridges.state.positions import FilePositions
from rmb_peer.commands.bridge.buckets import print_buckets
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.pb import bridge_pb2 as pb
from tests.bridges.test_hostile_readers import GROWTH_BYTES_MAX, resident_bytes
from tests.support import hostile
from tests.support.objects import NETWORK
from tests.support.s3 import contents, s3_server, s3_store
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

HONEST, HOSTILE, HOLDER = 1, 2, 3
KEYS = {twin: SigningKey(bytes([twin]) * 32) for twin in (HONEST, HOSTILE)}
AUTHORS = {twin: bytes(key.verify_key) for twin, key in KEYS.items()}
_names = count()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def store(tmp_path_factory):
    async with s3_server(tmp_path_factory.mktemp("s3")) as server, s3_store(server, "local", "own") as store:
        yield store


class Author:
    """Signs whatever changes a test gives it, and serves their contents."""

    def __init__(self, twin):
        self.twin, self.changes, self.contents = twin, [], {}

    def add(self, key, content, **fields):
        root = blake3(content).digest()
        self.contents[root] = content
        change = Change(NETWORK, AUTHORS[self.twin], "remote", 1, len(self.changes) + 1, 1, len(content), root, key)
        self.changes.append(change._replace(**fields))

    async def respond(self, command, payload):
        if command != OBJECTS:
            return bytes_answer([self._piece(one) for one in BytesQuestion.from_bytes(payload).pieces])
        after = min(ObjectsQuestion.from_bytes(payload).after, len(self.changes))
        signed = [(data, KEYS[self.twin].sign(data).signature) for data in map(encode, self.changes[after:])]
        last = max((change.number for change in self.changes), default=0)
        return ObjectsReply(1, after, signed, last, last, True).to_bytes()

    def _piece(self, piece):
        content = self.contents.get(piece.root, b"")
        data = encode_outboard(content)[1] if piece.is_outboard else content
        return bytes(data[piece.start : piece.start + piece.length])


class Directory:
    """The part of a carrier that finds authors."""

    async def peers_of(self, author):
        return tuple(twin for twin, key in AUTHORS.items() if key == author)

    async def is_revoked(self, peer, key):
        return False


@asynccontextmanager
async def subscriber(store, directory, respond, publish=()):
    """Follow both authors into new prefixes; on exit, check that the honest one is still served."""
    honest, name = Author(HONEST), next(_names)

    async def ask(twin, command, payload, timeout_s):
        await asyncio.sleep(0)
        return await (honest.respond if twin == HONEST else respond)(command, payload)

    wanted = (
        BucketSubscription("remote", "local", AUTHORS[HOSTILE], also=(HOLDER,), prefix=f"{name}/hostile/"),
        BucketSubscription("remote", "local", AUTHORS[HONEST], prefix=f"{name}/honest/"),
    )
    settings = BucketSettings(store.login, subscribe=wanted, publish=publish, messages_first=False)
    own = SigningKey(bytes(32))
    authors = Authors(Directory(), FilePositions(directory / "positions.json"))
    buckets = BucketManager(
        NETWORK, own, settings, directory, ask, lambda _: True, authors, int, is_guest=lambda _: False, is_held=None
    )
    async with asyncio.TaskGroup() as tasks:
        try:
            await buckets.apply(settings, tasks)
            yield buckets
            honest.add("a", b"honest")
            await until(lambda: buckets.status()["subscribed"][1]["objects"] == 1)
            assert len(json.dumps(buckets.status())) < 20_000
        finally:
            await buckets.close()
    assert entry(buckets)["last_error"] == "the bridge is stopping", "/health is served a little longer"
    stored = [key async for page in store.pages("local") for key in page]
    assert await contents(store, "local", f"{name}/honest/") == {f"{name}/honest/a": b"honest"}
    for key in stored:
        await store.delete("local", key)
    assert [key for key in stored if not re.match(r"(\.rhio/)?\d+/(hostile|honest)/", key)] == []


def entry(buckets):
    return buckets.status()["subscribed"][0]


@pytest.mark.parametrize("field", ["number", "size"])
async def test_a_number_that_cannot_be_stored_is_shown_and_stops_no_other_subscription(store, tmp_path, field):
    author = Author(HOSTILE)
    author.add("a", b"1", **{field: 2**63})
    async with subscriber(store, tmp_path, author.respond) as buckets:
        await until(lambda: str(2**63) in entry(buckets)["last_error"])


async def test_unsafe_keys_and_metadata_are_left_out_and_counted(store, tmp_path, capsys):
    author = Author(HOSTILE)
    for key in ("../a", "b/../../c", "..\\d", "ordinary"):
        author.add(key, key.encode())
    author.add("e", b"e", headers=(("content-type", "a\r\nx-amz-acl: public-read"),))
    async with subscriber(store, tmp_path, author.respond) as buckets:
        await until(lambda: entry(buckets)["is_complete"], 20)
        status = entry(buckets)
        assert (status["objects"], status["left_out"], status["last_error"]) == (1, 4, "")
        assert status["counts"]["left out: its key has a path segment . or .."] == 3
        print_buckets(buckets.status())
        assert "4 left out" in capsys.readouterr().out


async def test_a_response_without_pieces_is_shown(store, tmp_path):
    author = Author(HOSTILE)
    author.add("a", b"1")

    async def respond(command, payload):
        return await author.respond(command, payload) if command == OBJECTS else b""

    async with subscriber(store, tmp_path, respond) as buckets:
        await until(lambda: "no piece" in entry(buckets)["last_error"], 20)


async def test_any_error_restarts_only_its_subscription_or_publication(store, tmp_path, monkeypatch):
    def fail(*_, **__):
        raise sqlite3.OperationalError("database or disk is full")

    author = Author(HOSTILE)
    author.add("a", b"1")
    await store.put("own", "a", b"own")
    monkeypatch.setattr(subscriber_db.SubscribedBucket, "note", fail)
    monkeypatch.setattr(publisher_db.PublishedBucket, "note", fail)
    async with subscriber(store, tmp_path, author.respond, (BucketPublication("own"),)) as buckets:

        def both():
            return [entry(buckets), *buckets.status()["published"]]

        await until(lambda: all("disk is full" in one["last_error"] for one in both()))
        monkeypatch.undo()
        await until(lambda: [(one["objects"], one["last_error"]) for one in both()] == [(1, "")] * 2)


def hostile_author(rng):
    author = Author(HOSTILE)
    for _ in range(rng.randint(1, 12)):
        names = ("content-type", "cache-control", "x-amz-meta-a", "x-amz-meta-" + hostile.text(rng, 300))
        odd = {
            "size": hostile.number(rng),
            "modified_ns": hostile.number(rng),
            "root": rng.choice((GONE, rng.randbytes(32))),
            "headers": tuple((rng.choice(names), hostile.text(rng, 5000)) for _ in range(rng.randrange(4))),
        }
        fields = {name: value for name, value in odd.items() if rng.random() < (0.5 if name == "headers" else 0.1)}
        if rng.random() < 0.03:
            fields[rng.choice(("number", "incarnation_ns"))] = hostile.number(rng)
        content = rng.randbytes(rng.choice((0, 1, 100, 20_000, 300_000)))
        author.add(hostile.text(rng, 1000) or "a", content, **fields)
    return author


async def test_hostile_responses_disturb_no_other_subscription(store, tmp_path, monkeypatch):
    client = store.login.client(CONNECTIONS)  # a bridge has one; a new one per round would dominate the memory
    monkeypatch.setattr(S3Login, "client", lambda *_: client)
    before = None
    for rng in hostile.rounds(6):
        author, sent, share = hostile_author(rng), [], rng.choice((0, 0.2, 0.6))

        async def respond(command, payload, rng=rng, author=author, sent=sent, share=share):
            response = await author.respond(command, payload)
            sent.append(response)
            if rng.random() >= share:
                return response
            if rng.random() < 0.2:
                raise ErrorAnswer(hostile.number(rng, 32), hostile.text(rng))
            if rng.random() < 0.2:
                return rng.choice((hostile.blob(rng), *sent))
            kind = pb.ObjectsAnswer if command == OBJECTS else pb.BytesAnswer
            return hostile.mutate_message(rng, kind.FromString(response)).SerializeToString()

        async with subscriber(store, tmp_path / str(next(_names)), respond) as buckets:
            await until(lambda sent=sent: len(sent) >= 5)
            assert not re.match(r"\w+Error: ", entry(buckets)["last_error"]), "an unexpected exception"
        before = before or resident_bytes()
        assert resident_bytes() - before < GROWTH_BYTES_MAX
