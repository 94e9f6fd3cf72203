"""An endpoint between scripted relays and handlers: who gets what, when it is settled, what becomes of failures."""

import asyncio
import inspect
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from rmb_peer import __version__
from rmb_peer.endpoint import endpoint, receiver
from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.endpoint import Endpoint, Handler
from rmb_peer.protocol.envelope import relay_error
from rmb_peer.protocol.errors import NoAnswer, UnknownDestination
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.protocol.link.outcomes import IS_SAFE
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.endpoints import Collector, running_endpoint
from tests.support.gateways import new_identity
from tests.support.linked_relay import LinkedRelay, linked_relay
from tests.support.scripted_relay import ScriptedRelay, scripted_relay
from tests.support.steady_clock import steady_clock
from tests.support.waiting import PATIENCE_S, until


@asynccontextmanager
async def two() -> AsyncIterator[tuple[ScriptedRelay, Endpoint, Endpoint]]:
    """A relay, and two endpoints that know each other."""
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_endpoint(registry, relay.url) as a,
        running_endpoint(registry, relay.url) as b,
    ):
        yield relay, a, b


def request(receiver: Endpoint, command: str, uid: str = "u", payload: bytes = b"") -> Draft:
    envelope = Envelope(uid=uid, expiration=60, plain=payload)
    envelope.request.command = command
    envelope.destination.twin = receiver.who.twin_id
    return Draft(envelope)


async def answer_of(asker: Endpoint, asked: Endpoint, command: str) -> bytes:
    return (await asker.ask(asked.who.twin_id, command, b"?", timeout_s=PATIENCE_S)).payload


def says(text: bytes) -> Handler:
    async def handler(request: Arrival) -> Answer:
        return Answer(text + request.payload, "text/plain")

    return handler


async def test_the_longest_prefix_gets_the_request() -> None:
    """Whatever the order of registration; "clock" alone belongs to "clock.", and `rmb.` is there from the start."""
    async with two() as (_, a, b):
        b.on_request("", says(b"all"))
        b.on_request("clock.", says(b"clock"))
        b.on_request("clock.now.", says(b"now"))
        answers = {
            name: await answer_of(a, b, name) for name in ("clock", "clock.x", "clock.now", "clock.now.y", "clocks", "")
        }
        assert answers == {
            "clock": b"clock?",
            "clock.x": b"clock?",
            "clock.now": b"now?",
            "clock.now.y": b"now?",
            "clocks": b"all?",
            "": b"all?",
        }
        assert await answer_of(a, b, "rmb.version") == f'"{__version__}"'.encode()


async def test_a_handler_that_is_cancelled_before_its_start_is_closed() -> None:
    """Otherwise a stop prints Python's warning that a coroutine was never awaited."""
    made = []

    def cancel_answers() -> None:
        for task in asyncio.all_tasks():
            if task.get_coro().__qualname__ == "Endpoint._answer":
                task.cancel()

    def handler(arrival: Arrival):
        asyncio.get_running_loop().call_soon(cancel_answers)
        made.append(says(b"late")(arrival))
        return made[-1]

    async with two() as (_, a, b):
        b.on_request("late", handler)
        asking = asyncio.ensure_future(answer_of(a, b, "late"))
        await until(lambda: made and inspect.getcoroutinestate(made[0]) == inspect.CORO_CLOSED)
        assert not asking.done()
        await end_tasks([asking])


@steady_clock()
async def test_a_late_answer_is_nothing_special() -> None:
    """Such as that to a probe: who gave up does not want it, and it is no answer that nobody asked for."""
    async with two() as (relay, a, b):
        others = Collector()
        a.on_answer(others)
        relay.swallow = lambda envelope: envelope.WhichOneof("message") != "request"
        asking = asyncio.create_task(a.ask(b.who.twin_id, "rmb.version", timeout_s=600))
        await relay.until(lambda: len(relay.received) == 2)
        asking.cancel()  # as its timeout does
        await asyncio.wait([asking])
        relay.swallow = lambda envelope: False
        await relay.deliver(a.who.twin_id, relay.received[1])
        await answer_of(a, b, "rmb.version")  # comes behind it
        assert (others.got, a.counts) == ([], {})


async def test_what_fails_is_answered() -> None:
    """Unknown commands, refusals, and handlers that break: an error each, without inner details, and it goes on."""
    async with two() as (_, a, b):

        def broken(request: Arrival) -> None:
            raise RuntimeError("secret")

        async def broken_later(request: Arrival) -> None:
            await asyncio.sleep(0)
            raise RuntimeError("secret")

        async def cancelled(request: Arrival) -> None:
            raise asyncio.CancelledError

        def refuses(request: Arrival) -> None:
            raise ErrorAnswer(77, "no")

        for name, handler in (("a.", broken), ("b.", broken_later), ("c.", cancelled), ("d.", refuses)):
            b.on_request(name, handler)
        b.on_request("fine.", says(b"fine"))
        ours = (500, "other: the request could not be handled")
        for command, expected in {
            "a": ours,
            "b": ours,
            "c": ours,
            "d": (77, "no"),
            "nothing": (404, "unknown command 'nothing'"),
        }.items():
            with pytest.raises(ErrorAnswer) as caught:
                await answer_of(a, b, command)
            assert (caught.value.code, caught.value.text) == expected
            assert await answer_of(a, b, "fine") == b"fine?"
        await until(lambda: b.idle)


async def test_answers_go_to_who_expects_them() -> None:
    """All with that uid until nobody expects it any more; others go to the general handler, or nowhere."""
    async with two() as (_, a, b):
        b.on_request("x", says(b"x"))
        expecting, rest = Collector(), Collector()
        a.expect("u", expecting)
        for uid in ("u", "v", "u"):
            a.send(request(b, "x", uid, payload=uid.encode()))
        await expecting.until(2)
        a.expect_no_more("u")
        a.on_answer(rest)
        for uid in ("u", "w"):
            a.send(request(b, "x", uid))
        await rest.until(2)
        assert [arrival.envelope.uid for arrival in (*expecting.got, *rest.got)] == ["u", "u", "u", "w"]
        assert a.counts["an answer that nobody waits for"] == 1


async def test_asking_hears_of_every_ending() -> None:
    """No such twin, silence, and an unsigned error of the relay."""
    async with two() as (relay, a, b):
        with pytest.raises(UnknownDestination):
            await a.ask(4711, "x", timeout_s=PATIENCE_S)
        relay.swallow = lambda envelope: True
        with pytest.raises(NoAnswer):
            await a.ask(b.who.twin_id, "x", timeout_s=0.05)
        asking = asyncio.create_task(a.ask(b.who.twin_id, "x", timeout_s=PATIENCE_S, uid="mine"))
        await relay.until(lambda: any(envelope.uid == "mine" for envelope in relay.received))
        await relay.deliver(a.who.twin_id, relay_error("mine", "offline", relay.received[-1].timestamp, None))
        with pytest.raises(ErrorAnswer, match="offline"):
            await asking


async def test_only_who_was_asked_can_answer() -> None:
    """A third twin that has seen the uid is not heard."""
    async with two() as (_, a, b):
        handler = Collector()
        b.on_request("x", handler)
        asking = asyncio.create_task(a.ask(b.who.twin_id, "x", timeout_s=PATIENCE_S, uid="seen"))
        await handler.until(1)
        request = handler.got[0].envelope
        a.send(Draft(Answer(b"forged").envelope(request)))
        await answer_of(a, a, "rmb.version")  # the forged one came before
        b.send(Draft(Answer(b"genuine").envelope(request)))
        assert (await asking).payload == b"genuine"
        handler.settle()


async def test_reading_stops_while_too_much_is_unsettled(monkeypatch: pytest.MonkeyPatch) -> None:
    """What a handler has in hand is bounded, and the rest follows when it has settled."""
    monkeypatch.setattr(receiver, "UNSETTLED_MAX", 5)
    monkeypatch.setattr(receiver, "BATCH_FRAMES", 1)
    async with two() as (_, a, b):
        handler = Collector()
        b.on_request("x", handler)
        await answer_of(a, b, "rmb.version")  # now the sender is known, and nothing waits for a look-up
        for number in range(20):
            a.send(request(b, "x", str(number)))
        await handler.until(5)
        await until(lambda: len(b.pool.inbox) == 15)
        assert len(handler.got) == 5
        while len(handler.got) < 20:
            handler.settle()
            await asyncio.sleep(0)
        handler.settle()
        assert [arrival.envelope.uid for arrival in handler.got] == [str(number) for number in range(20)]
        await until(lambda: b.idle)


# --- when the relay may forget ----------------------------------------------------------------------------------------


@asynccontextmanager
async def asked(handler: Handler, relay: LinkedRelay) -> AsyncIterator[tuple[Endpoint, Endpoint]]:
    """One that has sent a request, and one with this handler for it."""
    registry = MemoryRegistry()
    async with running_endpoint(registry, relay.url) as a, running_endpoint(registry, relay.url, x=handler) as b:
        a.send(request(b, "x"))
        yield a, b


@pytest.mark.only("rmb.1")
async def test_a_ping_is_answered_when_the_handler_has_settled() -> None:
    """Over rmb.1 the pong says that the messages before it are safe."""
    async with two() as (relay, a, b):
        handler = Collector()
        b.on_request("x", handler)
        a.send(request(b, "x"))
        await handler.until(1)
        pong = await relay.connections[b.who.twin_id].ping(b"?")
        await relay.connections[a.who.twin_id].ping(b"!")
        a.send(request(b, "x", "another"))
        await handler.until(2)
        assert not pong.done()  # type: ignore[attr-defined]
        handler.settle()
        async with asyncio.timeout(PATIENCE_S):
            await pong


async def test_a_message_is_settled_when_its_handler_says_so() -> None:
    """Not when it has returned."""
    handler = Collector()
    async with linked_relay() as relay, asked(handler, relay) as (a, b):
        await handler.until(1)
        assert await answer_of(a, b, "rmb.version")  # everything that came before has been dealt with
        session = relay.sessions[b.who.twin_id]
        assert (session.settles, b.idle) == (1, False)
        handler.settle()
        handler.settle()
        await until(lambda: session.settles == 2)


async def test_two_that_ask_each_other_do_not_wait_for_ever() -> None:
    """Handlers may ask while they have a request in hand; in the end everything is settled."""
    registry = MemoryRegistry()
    async with (
        linked_relay() as relay,
        running_endpoint(registry, relay.url) as a,
        running_endpoint(registry, relay.url) as b,
    ):

        async def ask_back(request: Arrival) -> Answer:
            asker, asked = (b, a) if request.source.twin == a.who.twin_id else (a, b)
            return Answer(await answer_of(asker, asked, "rmb.version"))

        a.on_request("x", ask_back)
        b.on_request("x", ask_back)
        asking = [answer_of(one, other, "x") for one, other in ((a, b), (b, a)) for _ in range(10)]
        assert await asyncio.gather(*asking) == [f'"{__version__}"'.encode()] * 20
        await until(lambda: a.idle and b.idle)


async def test_answers_that_cannot_leave_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The requester hears that there are too many; it is no silence."""
    monkeypatch.setattr(endpoint, "ANSWERS_MAX", 1)
    async with linked_relay() as relay, asked(says(b"!"), relay) as (a, b):
        relay.ends = lambda envelope: None if envelope.WhichOneof("message") == "response" else IS_SAFE
        await relay.until(lambda: relay.held)
        with pytest.raises(ErrorAnswer) as caught:
            await answer_of(a, b, "x")
        assert caught.value.code == 429


async def test_killed_before_settling() -> None:
    """The relay delivers again to the next life."""
    registry, identity = MemoryRegistry(), new_identity()
    first, second = Collector(), Collector()
    async with linked_relay() as relay, running_endpoint(registry, relay.url) as a:
        async with running_endpoint(registry, relay.url, identity, x=first) as b:
            a.send(request(b, "x"))
            await first.until(1)
        async with running_endpoint(registry, relay.url, identity, x=second) as b:
            await second.until(1)
            second.settle()
            await until(lambda: relay.sessions[b.who.twin_id].settles == 1)


async def test_a_repeat_is_settled_with_the_first_one() -> None:
    """A relay whose connection broke delivers again. Nobody forgets the message before its only handler has it safe."""
    handler = Collector()
    async with linked_relay() as relay, asked(handler, relay) as (_, b):
        await handler.until(1)
        relay.connections[b.who.twin_id].transport.abort()
        await until(lambda: b.counts["repeated"] == 1)
        assert relay.sessions[b.who.twin_id].settles == 0
        handler.settle()
        await until(lambda: relay.sessions[b.who.twin_id].settles == 1)
        assert len(handler.got) == 1


# --- large messages ---------------------------------------------------------------------------------------------------


async def test_a_large_one_keeps_its_place() -> None:
    """A plain handler gets the rest of the conversation when it has settled the large one."""
    async with two() as (_, a, b):
        handler = Collector()
        b.on_request("x", handler)
        sizes = [1, LARGE_BYTES + 1, 2]
        for size in sizes:
            a.send(request(b, "x", str(size), bytes(size)))
        await handler.until(2)
        assert await b.ask(b.who.twin_id, "rmb.version", timeout_s=PATIENCE_S)
        assert [len(arrival.payload) for arrival in handler.got] == sizes[:2]
        handler.settle()
        await handler.until(3)
        handler.settle()


async def test_a_large_one_does_not_wait_for_its_own_answer() -> None:
    """An `async` handler may ask the twin whose large message it has in hand."""
    async with two() as (_, a, b):

        async def ask_back(request: Arrival) -> Answer:
            return Answer(await answer_of(b, a, "rmb.version"))

        b.on_request("x", ask_back)
        answer = await a.ask(b.who.twin_id, "x", bytes(LARGE_BYTES + 1), timeout_s=PATIENCE_S)
        assert answer.payload == f'"{__version__}"'.encode()
