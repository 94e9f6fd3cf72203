"""Two real sockets on loopback: questions, limits, and what happens when one side is gone."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from rmb_peer.direct import handshake, quic
from rmb_peer.direct import links as module
from rmb_peer.direct.core.frames import ANSWER_BYTES_MAX
from rmb_peer.direct.errors import CannotListen, NoDirectLink
from rmb_peer.direct.links import Links
from rmb_peer.direct.quic import open_endpoint, open_socket
from rmb_peer.direct.twins import Twins
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.errors import NoAnswer
from rmb_peer.runtime.concurrency.tasks import Stopped, end_tasks, until_stopped
from tests.support.ports import CLOSED, CLOSED_2
from tests.support.steady_clock import steady_clock
from tests.support.waiting import NEVER_S, PATIENCE_S, until


class Side:
    """One gateway: its links, and a way to others as relays give it."""

    def __init__(self, twin, others):
        self.twin, self.others = twin, others
        self.asked = []

    async def through_relays(self, twin, command, payload, timeout_s):
        other = self.others.get(twin)
        if other is None:
            raise NoAnswer(twin, int(timeout_s))
        self.asked.append(command)
        address, answer = other.twins.told(self.twin, payload)
        if address.call_back:
            other.links.reach(self.twin, address)
        return answer

    @asynccontextmanager
    async def running(self, listen="127.0.0.1:0", seed=None):
        async with open_socket(seed or bytes([self.twin]) * 32, listen) as socket, until_stopped() as tasks:
            self.socket = socket
            self.twins = Twins(self.twin, socket.address, (), self.through_relays, lambda twin: twin != 9)
            self.links = Links(socket, self.twins, tasks)
            self.links.on_request("", self.answer)
            tasks.create_task(self.links.run())
            self.others[self.twin] = self
            yield self
            raise Stopped

    async def answer(self, peer, command, payload):
        if command == "size":
            return os.urandom(int(payload))
        if command == "hold":
            await asyncio.Event().wait()
        if command == "fail":
            raise ErrorAnswer(418, "no coffee")
        if command == "break":
            raise ZeroDivisionError
        return f"{peer} {command} ".encode() + payload


@asynccontextmanager
async def sides(count=2):
    others = {}
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(Side(twin, others).running()) for twin in range(1, count + 1)]


async def test_both_sides_ask_over_one_link():
    async with sides() as (one, two):
        assert await one.links.ask(2, "echo", b"x", timeout_s=PATIENCE_S) == b"1 echo x"
        assert await two.links.ask(1, "echo", b"y", timeout_s=PATIENCE_S) == b"2 echo y"
        assert (one.asked, two.asked) == (["rmb.direct"], [])
        assert one.links.state(2).is_open
        assert two.links.state(1).is_open
        assert not one.links.state(7).is_open


async def test_answers_of_several_mib_and_many_at_once():
    async with sides() as (one, _):
        sizes = [8 << 20, *([1 << 20] * 16), *([100] * 200)]
        answers = await asyncio.gather(*(one.links.ask(2, "size", str(size).encode(), timeout_s=60) for size in sizes))
        assert [len(answer) for answer in answers] == sizes
        assert one.asked == ["rmb.direct"]


async def test_errors_are_those_of_the_other_side():
    async with sides() as (one, _):
        with pytest.raises(ErrorAnswer, match="no coffee") as caught:
            await one.links.ask(2, "fail", timeout_s=PATIENCE_S)
        assert caught.value.code == 418
        with pytest.raises(ErrorAnswer, match="could not be handled"):
            await one.links.ask(2, "break", timeout_s=PATIENCE_S)
        with pytest.raises(ErrorAnswer, match="response is too large"):
            await one.links.ask(2, "size", str(ANSWER_BYTES_MAX + 1).encode(), timeout_s=60)


@steady_clock()
async def test_no_answer_in_time_and_the_link_stays(monkeypatch):
    """Who holds a question is not taken for somebody who is gone."""
    monkeypatch.setattr(quic, "SILENCE_S", 0.5)
    async with sides() as (one, _):
        with pytest.raises(NoAnswer):
            await one.links.ask(2, "hold", timeout_s=1.8)
        assert await one.links.ask(2, "echo", timeout_s=PATIENCE_S) == b"1 echo "
        assert one.asked == ["rmb.direct"]


async def test_a_question_that_is_too_large_goes_another_way():
    async with sides() as (one, _):
        with pytest.raises(NoDirectLink, match="too large"):
            await one.links.ask(2, "echo", bytes(module.QUESTION_BYTES_MAX), timeout_s=PATIENCE_S)


async def test_twins_that_dial_each_other_at_once_keep_one_link(monkeypatch):
    monkeypatch.setattr(module, "LOOK_EVERY_S", 0.05)
    async with sides() as (one, two):
        for _ in range(20):
            await asyncio.gather(
                one.links.ask(2, "echo", timeout_s=PATIENCE_S), two.links.ask(1, "echo", timeout_s=PATIENCE_S)
            )
        await until(lambda: len(one.links._all) == len(two.links._all) == 1)
        assert one.links.state(2).is_open
        assert two.links.state(1).is_open
        assert await two.links.ask(1, "echo", timeout_s=PATIENCE_S) == b"2 echo "


async def test_a_link_that_nobody_uses_is_closed_and_made_again(monkeypatch):
    monkeypatch.setattr(module, "LOOK_EVERY_S", 0.02)
    monkeypatch.setattr(module, "IDLE_S", 0.1)
    async with sides() as (one, two):
        for _ in range(2):
            assert await one.links.ask(2, "echo", timeout_s=PATIENCE_S) == b"1 echo "
            await until(lambda: not one.links.state(2).is_open and not two.links.state(1).is_open)
        assert one.asked == ["rmb.direct"] * 2


async def test_a_stranger_is_refused_at_once():
    """He knows key and address, and has not said in a sealed request who he is."""
    async with sides() as (one, two), open_socket(bytes(32), "127.0.0.1:0") as stranger:
        connection = await stranger.dial(one.socket.address())
        with pytest.raises(NoDirectLink, match="belongs to no known peer"):
            await connection.ask(b"\x04echo")
        assert one.links.counts["strangers refused"] == 1
        two.twins.twin = 3  # its key, another name: only being dialled is left
        assert await two.links.ask(1, "echo", timeout_s=PATIENCE_S) == b"2 echo "
        assert one.links.counts["strangers refused"] == 2


async def test_who_may_not_know_us_gets_no_address():
    async with sides() as (one, two):
        one.twin = 9
        with pytest.raises(NoDirectLink, match="no direct link with this twin"):
            await one.links.ask(2, "echo", timeout_s=PATIENCE_S)
        assert two.twins.knows(one.socket.key) is False


async def test_the_side_that_cannot_be_dialled_dials(monkeypatch):
    """As behind a router: what it says of itself leads nowhere."""
    monkeypatch.setattr(handshake, "DIAL_S", 1.0)
    async with sides() as (one, two):
        real = two.socket.address()
        two.twins._own = lambda: type(real)(real.key, (f"127.0.0.1:{CLOSED_2}",))
        assert await one.links.ask(2, "echo", timeout_s=PATIENCE_S) == b"1 echo "
        assert one.asked == ["rmb.direct"] * 2


async def test_a_peer_without_direct_links_is_not_asked_each_time():
    async with sides(1) as (one,):
        for _ in range(3):
            with pytest.raises(NoDirectLink, match="cannot get the direct address of twin 5"):
                await one.links.ask(5, "echo", timeout_s=PATIENCE_S)
        assert one.links.counts["not reached"] == 1
        assert "cannot get the direct address" in one.links.state(5).last_error


async def test_handlers_of_a_peer_that_is_gone_end(monkeypatch):
    monkeypatch.setattr(quic, "STALLED_S", NEVER_S)
    ended = asyncio.Event()

    async def hold(peer, command, payload):
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async with sides() as (one, two):
        two.links.on_request("hold", hold)
        asking = asyncio.create_task(one.links.ask(2, "hold", timeout_s=NEVER_S))
        await until(lambda: two.links._current and two.links._current[1].in_flight)
        two.links._current[1].of.connection.close("enough")
        # QUIC does not guarantee that the reason arrives. Without it, the peer sees a reset.
        with pytest.raises(NoDirectLink, match=r"enough|ConnectionLost\(Reset\)"):
            await asking
        async with asyncio.timeout(PATIENCE_S):
            await ended.wait()


async def test_ports_and_addresses_that_cannot_be_had():
    async with open_socket(bytes(32), "127.0.0.1:0") as socket:
        (address,) = [one for one in socket.address().addresses if one.startswith("127.")]
        for taken in (address, "192.0.2.1:0"):
            with pytest.raises(CannotListen, match="the port is taken, or this machine has no such address"):
                async with open_socket(bytes(32), taken):
                    pass
    with pytest.raises(CannotListen, match="expected IP:PORT or :PORT"):
        async with open_socket(bytes(32), "example.org:1"):
            pass
    async with open_socket(bytes(32), ":0") as socket:
        assert len(socket.address().addresses) == 2


async def test_the_missing_package_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "iroh", None)
    with pytest.raises(CannotListen, match=r"needs the extra direct: run .*'rmb-peer\[direct\]'"):
        async with open_socket(bytes(32), "127.0.0.1:0"):
            pass


async def test_an_iroh_relay_that_is_away_holds_nobody_up(monkeypatch):
    monkeypatch.setattr(quic, "RELAY_S", 0.2)
    async with open_socket(bytes(32), "127.0.0.1:0", [f"http://127.0.0.1:{CLOSED}"]) as socket:
        assert (socket.relays, socket.address().relay) == ((f"http://127.0.0.1:{CLOSED}/",), "")
    with pytest.raises(CannotListen, match="an iroh relay is named by its URL"):
        async with open_socket(bytes(32), "127.0.0.1:0", ["nonsense"]):
            pass


async def test_handlers_begin_in_the_order_of_the_questions():
    """As over relays; who follows a stream has several questions under way."""
    seen = []

    async def note(peer, command, payload):
        seen.append(int(payload[:5]))
        return b""

    async with sides() as (one, two):
        two.links.on_request("note", note)
        await asyncio.gather(*(one.links.ask(2, "note", b"%05d" % number + bytes(5000)) for number in range(300)))
        assert seen == list(range(300))


async def test_peers_learn_the_public_address_and_that_a_site_is_metered():
    async with sides(1) as (one,), open_socket(bytes(32), ":0", public="203.0.113.7:1", metered=True) as socket:
        one.others[2] = two = Side(2, one.others)
        two.twins = Twins(2, socket.address, (), two.through_relays, lambda twin: True)
        found = await one.twins.find(2)
        assert (found.addresses, found.metered) == (("203.0.113.7:1",), True)


async def test_a_restart_of_the_peer_ends_a_long_pause(monkeypatch):
    monkeypatch.setattr(module.Redial, "pause_s", lambda self, own: NEVER_S)
    async with sides(1) as (one,):
        await one.links.reach(2).settled.wait()
        async with Side(2, one.others).running():
            assert not one.links.reach(2).is_running
            one.links.retry_soon(2)
            await until(lambda: one.links.reach(2) and one.links.is_open(2))


async def test_repeated_cancellation_does_not_cut_the_close(monkeypatch):
    monkeypatch.setattr("rmb_peer.runtime.concurrency.tasks.AGAIN_S", 0)
    monkeypatch.setattr("rmb_peer.direct.quic.CLOSE_S", 60)
    opened, closed = asyncio.Event(), asyncio.Event()

    async def run():
        async with open_endpoint(bytes(32), "127.0.0.1:0", (), b"test") as (endpoint, _):
            close = endpoint.close

            async def close_slowly():
                for _ in range(20):
                    await asyncio.sleep(0)
                await close()
                closed.set()

            endpoint.close = close_slowly
            opened.set()
            await asyncio.Event().wait()

    running = asyncio.create_task(run())
    await opened.wait()
    await end_tasks([running])
    assert closed.is_set()
