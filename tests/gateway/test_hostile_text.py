"""No text that a caller chooses comes back under a format 1 signature that also fits a request (spec sealed 9).

The judge is `forgeries`, which knows only the order of the signed fields. It tries every place where the text could be
split, as an attacker would.
"""

import asyncio
import base64
import json
import re
import time
from contextlib import asynccontextmanager
from random import Random

import pytest

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.http.messages import SCHEMA
from rmb_peer.protocol.boundaries import check_boundaries
from rmb_peer.protocol.challenge import challenge, challenge_text
from rmb_peer.protocol.errors import BadRequest, Displaced
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.direct_peer import direct_peer
from tests.support.gateways import new_identity, running_node
from tests.support.programs import payload
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow

DOTTED, PLAIN = (
    ("vm.delete", "db.drop", "s3.get", "_x.y", "db/vm.delete", "ec2/vm.stop", "réseau.arrêt"),
    ("reboot", "stop", "rm", "db_drop", "db:drop", "s3:put"),
)
ECHO = "msgbus.test.echo"


def forgeries(signed, commands):
    """Yield the requests for `commands` that have the signature of `signed`, and go to a gateway other than its own."""
    text, source = challenge_text(signed), b"%d" % signed.source.twin
    for head in re.finditer(rb"(?=([0-9]{10})([1-9][0-9]{0,3})%b)" % source, text):
        session_at = head.end(2) + len(source)
        for command in commands:
            for found in re.finditer(rb"([1-9][0-9]{0,3})(?=%b)" % re.escape(command.encode()), text[session_at:]):
                for at in range(found.start(), found.end()):
                    twin = text[session_at + at : session_at + found.end()]
                    if twin.startswith(b"0") or int(twin) == signed.destination.twin:
                        continue
                    try:
                        uid, session = text[: head.start()].decode(), text[session_at : session_at + at].decode()
                    except UnicodeDecodeError:
                        continue
                    other = Envelope(uid=uid, timestamp=int(head[1]), expiration=int(head[2]))
                    other.source.twin, other.source.connection = signed.source.twin, session
                    other.destination.twin, other.request.command = int(twin), command
                    other.plain = text[session_at + found.end() + len(command.encode()) :]
                    if challenge(other) == challenge(signed):
                        yield other


def assert_harmless(signed):
    """No implementation gets a dotted command from it, and no gateway any command."""
    assert not list(forgeries(signed, DOTTED)), challenge_text(signed)[:300]
    for forged in forgeries(signed, PLAIN):
        with pytest.raises(Displaced):
            check_boundaries(forged)


def hostile(rng, signer):
    head = rng.choice(
        ["", "", "42", "42", "x42", f"{int(time.time())}600{signer}42", f"{int(time.time())}600{signer}w42"]
    )
    before = rng.choice(["", "", "", "a ", "é", "'", "7", "1a"])
    return before + head + rng.choice(DOTTED + PLAIN) + rng.choice(["", " #", "-17", ".", "1x"])


@asynccontextmanager
async def gateway(**settings):
    """A gateway whose callers have ids of two digits, and whose handlers fail in each way that quotes a payload."""
    registry = MemoryRegistry()
    async with scripted_relay() as relay, running_node(registry, [relay.url], **settings) as node:
        for _ in range(10):
            await registry.put(new_identity().signer, frozenset({"localhost"}), None)

        async def fail(request):
            text = request.payload.decode()
            match request.envelope.request.command:
                case "fail.bare":
                    raise ErrorAnswer(255, text)
                case "fail.quote":
                    raise BadRequest(f"no bucket {text!r} here")
                case "fail.schema":
                    return Answer(b"", f"application/{text}")
            return Answer(text.encode(), None if request.envelope.request.command == "fail.untyped" else "text/plain")

        node.endpoint.on_request("fail.", fail)
        yield node, relay, registry


def signed_by(node, relay):
    return [one for one in relay.received if one.source.twin == node.twin.id and not one.epoch]


@pytest.mark.ci_rows("rmb.1-False-1")
@pytest.mark.parametrize("seed", range(1, 5))
@pytest.mark.parametrize("encrypted", [False, True])
async def test_hostile_text_in_every_field_and_error_path(seed, encrypted):
    rng = Random(seed)
    handlers = ["fail.bare", "fail.quote", "fail.schema", "fail.untyped", "fail.typed"]
    async with gateway(allow=("*:fail.*,test.*,rmb.*",)) as (node, relay, registry):
        for _ in range(6):
            session = rng.choice([None, None, "tf-1", hostile(rng, node.twin.id)])
            async with direct_peer(registry, relay.url, session=session, encrypted=encrypted) as caller:
                before = sum(one.source.twin == caller.twin.id for one in relay.received)
                for _ in range(20):
                    text = hostile(rng, node.twin.id)
                    command = rng.choice([*handlers, "test.echo", text, f"rmb.{text}", f"system.{text}"])
                    fields = rng.choice([{}, {}, {}, {}, {"uid": text}, {"timestamp": 1}, {"federation": f"{text}!"}])
                    request = caller.request(node.twin.id, command, text.encode(), **fields)
                    if rng.random() < 0.1:
                        request.signature = b"s" + bytes(64)
                    await caller.send(request)
                await relay.until(
                    lambda caller=caller, before=before: (
                        sum(one.source.twin == caller.twin.id for one in relay.received) == before + 20
                    )
                )
        async with direct_peer(registry, relay.url) as last:
            await last.send(last.request(node.twin.id, "rmb.version", b""))
            await last.receive()
        await node.until(lambda: node.endpoint.idle)
        while (entry := node.database.pop_oldest(ECHO)) is not None:
            request = json.loads(entry)
            error = {"code": 255, "message": payload(request).decode()}
            node.respond(request, payload(request), **rng.choice([{}, {"shm": None}, {"err": error}]))
        await node.until_idle()
        replies = signed_by(node, relay)
        assert len(replies) > 20
        for reply in replies:
            assert_harmless(reply)


@pytest.mark.parametrize("session", ["vm.delete", "reboot"])
async def test_a_session_does_not_continue_the_callers_twin_id(session):
    async with gateway() as (node, relay, registry), direct_peer(registry, relay.url, session=session) as caller:
        await caller.send(caller.request(node.twin.id, "rmb.version", b""))
        await node.until(lambda: node.endpoint.counts["error withheld"] or signed_by(node, relay))
        assert len(signed_by(node, relay)) == (session == "reboot")
        for reply in signed_by(node, relay):
            assert_harmless(reply)


@pytest.mark.parametrize("padding", [0, LARGE_BYTES])
async def test_a_response_that_cannot_be_signed_becomes_an_error_and_a_dead_letter(padding):
    async with gateway() as (node, relay, registry), direct_peer(registry, relay.url) as caller:
        await caller.send(caller.request(node.twin.id, "test.echo", b""))
        node.respond(await node.popped(ECHO), b" " * padding + b"42vm.delete")
        reply = await caller.receive()
        assert (reply.error.code, reply.plain) == (400, b"")
        assert "encryption key" in reply.error.message
        await node.until(lambda: node.database.dead)


@pytest.mark.parametrize(
    "text",
    [
        '{"at":1700000000111,"id":"3fa85f64-5717-4562-b3fc-2c963f66afa6","took":"30ms","size":"16MiB"}',
        "v1.2.3 of node1.example.org, 2026-01-02T03:04:05Z, 0x1f, s3.get, report-2024.pdf",
    ],
)
@pytest.mark.parametrize("command", ["fail.typed", "fail.quote"])
async def test_ordinary_text_is_unchanged(command, text):
    async with gateway() as (node, relay, registry), direct_peer(registry, relay.url) as caller:
        await caller.send(caller.request(node.twin.id, command, text.encode()))
        reply = await asyncio.wait_for(caller.receive(), PATIENCE_S)
        assert text in (reply.plain.decode() or reply.error.message)
        assert command == "fail.quote" or not reply.HasField("tags")


@pytest.mark.parametrize(
    ("fields", "text", "is_sent"),
    [
        ({"shm": SCHEMA}, "/42vm.delete", False),
        ({"cmd": "bridge.objects"}, "42vm.delete", False),
        ({}, "1700000000600142reboot", False),
        ({"shm": SCHEMA}, "/articles/17", True),
        ({}, "img2a.png", True),
    ],
)
async def test_unencrypted_requests_that_may_repeat_remote_text(fields, text, is_sent):
    async with gateway() as (node, relay, registry), direct_peer(registry, relay.url) as keyless:
        node.request(keyless.twin.id, dat=base64.b64encode(text.encode()).decode(), **fields)
        if is_sent:
            request = await keyless.receive()
            assert (request.plain, request.HasField("tags")) == (text.encode(), False)
        else:
            assert "--legacy-twins" in (await node.popped("my-ret"))["err"]["message"]
            assert signed_by(node, relay) == []
