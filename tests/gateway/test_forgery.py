"""A format 1 signature of a gateway cannot be reused for another message (spec sealed 9)."""

import time
from functools import partial

import pytest

from rmb_peer.endpoint.sealing import negotiation, own_prekeys
from rmb_peer.protocol.challenge import challenge, challenge_text
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.direct_peer import direct_peer
from tests.support.gateways import new_identity, running_node
from tests.support.programs import payload
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import until

ECHO = "msgbus.test.echo"


@pytest.fixture
async def relay():
    async with scripted_relay() as relay:
        yield relay


@pytest.fixture
def node(relay):
    return partial(running_node, MemoryRegistry(), [relay.url])


@pytest.fixture
def peer(node, relay):
    return partial(direct_peer, node.args[0], relay.url)


async def round_trip(caller, service):
    caller.request(service.twin.id)
    service.respond(await service.popped(ECHO))
    assert payload(await caller.popped("my-ret")) == b'"ok"'


def unencrypted(sender, receiver, **fields):
    """Return a plaintext message with the sender's signature, as a signing oracle of any release would produce it."""
    envelope = Envelope(**{"uid": "u", "timestamp": int(time.time()), "expiration": 60, "plain": b"forged", **fields})
    envelope.source.twin, envelope.destination.twin = sender.twin.id, receiver.twin.id
    envelope.signature = sender.identity.signer.sign(challenge(envelope))
    return envelope


async def signed_replies(caller, gateway, request):
    """Send a request, then a harmless one, and return the replies that came before the harmless one's."""
    await caller.send(request)
    await gateway.until(lambda: gateway.endpoint.counts or gateway.database.entries(ECHO))
    caller.session = None
    last = caller.request(gateway.twin.id, "rmb.nothing", b"")
    await caller.send(last)
    replies = []
    while (reply := await caller.receive()).uid != last.uid:
        replies.append(reply)
    return replies


@pytest.mark.slow
@pytest.mark.parametrize("source", [{}, {"connection": "9"}])
@pytest.mark.parametrize("own_twin", [False, True])
async def test_plaintext_requests_of_format_2_twins_are_rejected(node, relay, own_twin, source, caplog, monkeypatch):
    monkeypatch.setattr(negotiation, "ANSWER_S_MAX", 0.2)  # the rejection may start a prekey request
    async with node() as a, node() as b:
        await round_trip(a, b)
        forged = unencrypted(b if own_twin else a, b, request={"command": "test.echo"}, source=source)
        await relay.deliver(b.twin.id, forged)
        await b.until(lambda: b.endpoint.counts["UnexpectedPlaintext"] or b.database.entries(ECHO))
        assert b.database.pop_oldest(ECHO) is None
        assert "possibly forged" in caplog.text


async def test_plaintext_responses_of_format_2_twins_become_errors(node, relay):
    async with node() as a, node() as b:
        await round_trip(a, b)
        a.request(b.twin.id)
        await relay.deliver(a.twin.id, unencrypted(b, a, uid=(await b.popped(ECHO))["ref"], response={}))
        response = await a.popped("my-ret")
        assert (response["dat"], response["err"]["code"]) == ("", 106)


async def test_a_legacy_twin_may_send_plaintext(node, relay):
    async with node() as a, node(legacy_twins=frozenset({a.twin.id})) as b:
        await round_trip(a, b)
        await relay.deliver(b.twin.id, unencrypted(a, b, request={"command": "test.echo"}))
        assert (await b.popped(ECHO))["sealed"] is False


@pytest.mark.slow
@pytest.mark.parametrize("least_format", [1, 2])
@pytest.mark.parametrize("valid_signature", [False, True])
@pytest.mark.parametrize("field", ["uid", "session", "command"])
async def test_no_signed_reply_spells_a_request(node, peer, field, valid_signature, least_format):
    async with node(least_format=least_format, allow=("*:test.*",)) as a, peer() as caller:
        shaped = f"u{int(time.time())}60{a.twin.id}42vm.stop"
        caller.session = "42vm.stop" if field == "session" else None
        uid = {"uid": shaped} if field == "uid" else {}
        request = caller.request(a.twin.id, shaped if field == "command" else "test.echo", b"", **uid)
        if not valid_signature:
            request.signature = b"s" + bytes(64)
        replies = await signed_replies(caller, a, request)
        await a.until_idle()
        assert not any(b"42vm.stop" in challenge_text(reply) for reply in replies)
        assert a.database.pop_oldest(ECHO) is None
        assert len(replies) + a.endpoint.counts["error withheld"] == 1


async def test_a_claimed_source_cannot_be_followed_by_a_command(node, peer):
    """The session of an unverified request follows a twin id that the caller chose freely."""
    async with node() as a, peer(session="vm.stop") as caller:
        request = caller.request(a.twin.id, "test.echo", b"")
        request.signature = b"s" + bytes(64)
        assert await signed_replies(caller, a, request) == []


@pytest.mark.parametrize("session", [None, "tf-4711", "k3x9z1abcd", "node1.example.org"])
async def test_peers_without_an_encryption_key_are_served(node, peer, session):
    async with node() as a, peer(session=session) as caller:
        await caller.send(caller.request(a.twin.id, "test.echo", b"1"))
        a.respond(await a.popped(ECHO))
        response = await caller.receive()
        assert (response.plain, response.HasField("tags")) == (b'"ok"', False)


async def test_an_error_cannot_become_an_empty_encrypted_response(node, relay):
    async with node(most_format=1) as a, node(most_format=1) as b:
        a.request(b.twin.id)
        relay.swallow = lambda envelope: envelope.HasField("error")
        b.respond(await b.popped(ECHO), err={"code": 255, "message": "failed"}, shm=None)
        await relay.until(lambda: any(map(relay.swallow, relay.received)))
        forged = relay.received[-1]
        signed = challenge(forged)
        forged.response.SetInParent()
        forged.schema = "255failed"
        assert challenge(forged) == signed
        await relay.deliver(a.twin.id, forged)
        assert (await a.popped("my-ret"))["err"]["code"] == 400


async def test_an_echoed_ciphertext_cannot_become_an_encrypted_request(node, peer, relay):
    """Only a legacy twin gets such an echo signed."""
    async with peer() as caller, node(legacy_twins=frozenset({caller.twin.id})) as a, node() as b:
        await round_trip(a, b)
        recorded = a.signed(Envelope(expiration=60, plain=b"old payload"), b.twin).cipher
        await caller.send(caller.request(a.twin.id, "test.echo", b"%dtest.echo%b" % (b.twin.id, recorded)))
        request = await a.popped(ECHO)
        a.respond(request, payload(request), shm=None)
        forged = await caller.receive()
        signed = challenge(forged)
        forged.source.connection, forged.destination.twin = str(caller.twin.id), b.twin.id
        forged.request.command, forged.cipher = "test.echo", recorded
        assert challenge(forged) == signed
        await relay.deliver(b.twin.id, forged)
        await b.until(lambda: b.endpoint.counts["Displaced"] or b.database.entries(ECHO))
        assert b.database.pop_oldest(ECHO) is None


async def test_a_relay_cannot_lift_a_pin_by_replay_and_silence(node, relay, monkeypatch, caplog):
    monkeypatch.setattr(negotiation, "ANSWER_S_MAX", 0.05)
    monkeypatch.setattr(own_prekeys, "VALID_S", 0)
    relay.swallow = lambda envelope: envelope.uid.startswith("rmb-prekey-")
    async with node() as a, node() as b:
        await round_trip(b, a)
        contact = a.endpoint._keyring.contact(b.endpoint.who.address, b.twin, int(time.time()))
        contact.pause_until_s = 0
        await relay.deliver(a.twin.id, b.signed(Envelope(uid="u", expiration=60, error={"code": 104}), a.twin))
        await a.until(lambda: contact.in_doubt)
        await round_trip(a, b)
    assert all(envelope.epoch for envelope in relay.received if envelope.source.twin == a.twin.id)
    assert "does not respond in format 2" in caplog.text


async def test_a_session_that_can_get_no_reply_is_a_problem_and_legacy_twins_serves_it(relay):
    registry = MemoryRegistry()
    for _ in range(10):  # the id must have two digits
        await registry.put(new_identity().signer, frozenset({"localhost"}), None)
    async with (
        direct_peer(registry, relay.url, session="app.example.org") as caller,
        running_node(registry, [relay.url]) as strict,
        running_node(registry, [relay.url], legacy_twins=frozenset({11})) as lenient,
    ):
        await caller.send(caller.request(strict.twin.id, "test.echo", b"1"))
        await until(strict.endpoint.gate.unsafe_sessions.problems)
        assert "--legacy-twins 11" in strict.endpoint.gate.unsafe_sessions.problems()[0][1]
        await caller.send(caller.request(lenient.twin.id, "test.echo", b"1"))
        lenient.respond(await lenient.popped(ECHO))
        assert ((await caller.receive()).plain, lenient.endpoint.gate.unsafe_sessions.problems()) == (b'"ok"', [])
