"""One link: no answer of a relay and no instant of its end takes the gateway with it."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from http import HTTPStatus

import pytest
from websockets.asyncio.server import Server, ServerConnection, serve
from websockets.http11 import Request, Response

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.transport import retries
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.outgoing_envelope import DeliveryState, OutgoingEnvelope
from rmb_peer.transport.relay_link import RelayLink
from rmb_peer.transport.rmb1 import Rmb1
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import PATIENCE_S


class NoParcels:
    """A source that never has anything to send.

    Attributes:
        connected: released for each connection.
    """

    def __init__(self) -> None:
        self.connected = asyncio.Semaphore(0)

    def next_parcel(self, link: RelayLink) -> OutgoingEnvelope | None:
        return None

    def arrived(self, link: RelayLink, parcel: OutgoingEnvelope, reached: DeliveryState) -> None:
        raise AssertionError

    def refused(self, link: RelayLink, parcel: OutgoingEnvelope, outcome: LinkOutcome) -> None:
        raise AssertionError

    def give_back(self, link: RelayLink, parcels: list[OutgoingEnvelope]) -> None:
        assert not parcels

    def link_changed(self, link: RelayLink) -> None:
        if link.connected:
            self.connected.release()


def new_link(
    url: str,
    pool: NoParcels | None = None,
    clock: Callable[[], float] = time.monotonic,
    wall_clock: Callable[[], float] = time.time,
) -> RelayLink:
    return RelayLink(
        url,
        pool or NoParcels(),
        Inbox(),
        make_token=lambda: "e30.eyJzdWIiOjF9.e30",  # {"sub":1}
        clock=clock,
        random=lambda: 0.999,
        message_bytes_max=1000,
        twin=1,
        wall_clock=wall_clock,
    )


def port_of(server: asyncio.Server | Server) -> int:
    return next(iter(server.sockets)).getsockname()[1]


@asynccontextmanager
async def answering(answer: bytes) -> AsyncIterator[tuple[str, asyncio.Semaphore]]:
    """A server that says one thing to everybody; its URL, and a semaphore that counts connections."""
    connections = asyncio.Semaphore(0)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.release()
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        yield f"ws://127.0.0.1:{port_of(server)}", connections


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"noise\r\n\r\n",
        b"HTTP/1.1 302 Found\r\nLocation: http://[\r\n\r\n",
        b"HTTP/1.1 302 Found\r\nLocation: /a\r\nLocation: /b\r\n\r\n",
        b"HTTP/1.1 302 Found\r\nLocation: file:///etc/passwd\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: noise\r\n\r\n",
        b"HTTP/1.1 500 \xff\r\nX: \x00\r\n\r\n",
        b"HTTP/1.1 400 Bad\r\n" + b"X: y\r\n" * 1000 + b"\r\n",
        b"HTTP/1.1 401 No\r\n\r\n" + b"\xff" * 100_000,
    ],
)
async def test_no_answer_to_the_handshake_ends_the_link(answer: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever a server says, the link tries again later."""
    monkeypatch.setattr(retries, "RETRY_S_FIRST", 0.01)
    async with answering(answer) as (url, connections):
        running = asyncio.create_task(new_link(url).run())
        for _ in range(2):
            await first_of(running, connections.acquire())
        running.cancel()
        await asyncio.wait([running])


async def test_the_token_is_not_carried_elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    """A relay that sends us to another host is refused: our record names this one."""
    monkeypatch.setattr(retries, "RETRY_S_FIRST", 0.01)
    async with (
        answering(b"HTTP/1.1 404 Nothing\r\n\r\n") as (elsewhere, visits),
        answering(b"HTTP/1.1 302 Found\r\nLocation: %s\r\n\r\n" % elsewhere.encode()) as (url, connections),
    ):
        running = asyncio.create_task(new_link(url).run())
        for _ in range(2):
            await first_of(running, connections.acquire())
        running.cancel()
        await asyncio.wait([running])
        assert visits.locked()


async def test_an_end_that_meets_a_lost_connection_is_an_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """A link that is cancelled in the instant in which its connection breaks does not dial again."""
    monkeypatch.setattr(retries, "RETRY_S_FIRST", 0.01)
    async with scripted_relay() as relay:
        link = new_link(relay.url)
        running = asyncio.create_task(link.run())

        async def break_and_end(*_: object) -> None:
            asyncio.get_running_loop().call_soon(running.cancel)
            raise ConnectionResetError

        monkeypatch.setattr(Rmb1, "_read", break_and_end)
        async with asyncio.timeout(PATIENCE_S):
            await asyncio.wait([running])
        assert running.cancelled()
        assert relay.accepted == 1


@pytest.mark.parametrize(("held_s", "steady"), [(1.5, True), (0.5, False)])
async def test_only_short_connections_make_the_pauses_grow(
    held_s: float, steady: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A relay that ends a session after a while is dialled again at once; one that does so each time at once is not."""
    first_s = 0.001
    monkeypatch.setattr(retries, "RETRY_S_FIRST", first_s)
    pauses_s: list[float] = []
    next_s = Backoff.next_s

    def note(backoff: Backoff) -> float:
        pauses_s.append(next_s(backoff))
        return pauses_s[-1]

    monkeypatch.setattr(Backoff, "next_s", note)
    passed_s = 0.0
    pool = NoParcels()
    async with scripted_relay() as relay:
        link = new_link(relay.url, pool, lambda: time.monotonic() + passed_s)
        running = asyncio.create_task(link.run())
        for _ in range(5):
            await first_of(running, pool.connected.acquire())
            await relay.until(lambda: relay.connections)
            passed_s += held_s
            await relay.connections.pop(1).close(1011)
        await first_of(running, pool.connected.acquire())
        running.cancel()
        await asyncio.wait([running])
    assert (max(pauses_s) <= first_s) is steady


async def test_a_relay_of_ours_does_not_stay_without_rmb2(monkeypatch: pytest.MonkeyPatch) -> None:
    """A web server refused in its place; a moment after the relay is back, the link is made anew with the offer."""
    monkeypatch.setattr(retries, "RETRY_S_FIRST", 0.01)
    offered: list[str | None] = []

    def refuse_first(connection: ServerConnection, request: Request) -> Response | None:
        offered.append(request.headers.get("Sec-WebSocket-Protocol"))
        return connection.respond(HTTPStatus.BAD_REQUEST, "no") if len(offered) == 1 else None

    def sign(connection: ServerConnection, request: Request, response: Response) -> None:
        if response.status_code == HTTPStatus.SWITCHING_PROTOCOLS:
            response.headers["RMB-Relay"] = "rmb.2"

    async with serve(
        ServerConnection.wait_closed, "127.0.0.1", 0, process_request=refuse_first, process_response=sign
    ) as server:
        pool = NoParcels()
        running = asyncio.create_task(new_link(f"ws://127.0.0.1:{port_of(server)}", pool).run())
        for _ in range(2):
            await first_of(running, pool.connected.acquire())
        running.cancel()
        await asyncio.wait([running])
    assert offered == ["rmb.2", None, "rmb.2"]


async def test_a_wrong_clock_is_called_so() -> None:
    """By the date of the relay's answer, also when it lets us in."""
    async with scripted_relay() as relay:
        pool = NoParcels()
        off_s = 3600
        link = new_link(relay.url, pool, wall_clock=lambda: time.time() + off_s)
        running = asyncio.create_task(link.run())
        await first_of(running, pool.connected.acquire())
        error = link.status().last_error
        assert "ahead of the relay" in str(link.status().wrong_clock)
        assert not link.confirms_clock()
        off_s = 0
        assert link.status().wrong_clock is None
        assert link.confirms_clock()
        running.cancel()
        await asyncio.wait([running])
    assert error is not None
    assert error[1].startswith("wrong clock: this machine is 36") and "ahead of the relay" in error[1]


@pytest.mark.parametrize(
    ("answer", "text", "pause_s"),
    [
        (
            b"HTTP/1.1 429 No\r\nRMB-Refusal: too_many\r\nRetry-After: 60\r\nContent-Length: 4\r\n\r\nmany",
            "relay is temporarily unavailable: 429 many",
            60.0 * (1 + 0.999 / 4),
        ),
        (
            b"HTTP/1.1 503 No\r\nRetry-After: 7\r\nContent-Length: 4\r\n\r\nbusy",
            "relay is temporarily unavailable: 503 busy",
            7.0 * (1 + 0.999 / 4),
        ),
        (
            b"HTTP/1.1 403 No\r\nRMB-Refusal: not_admitted\r\nContent-Length: 2\r\n\r\nno",
            "relay does not admit this twin: 403 no",
            60.0 * (1 + 0.999 / 4),
        ),
    ],
)
async def test_a_refusal_is_understood(
    answer: bytes, text: str, pause_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It stays away for as long as it is told, a little longer by chance, and the status says what to do."""
    paused: asyncio.Future[float] = asyncio.get_running_loop().create_future()
    sleep = asyncio.sleep

    async def pause(delay_s: float) -> None:
        if delay_s > 1.0 and not paused.done():
            paused.set_result(delay_s)
        await sleep(min(delay_s, 600.0))

    monkeypatch.setattr("rmb_peer.transport.relay_link.is_set_within", lambda _, pause_s: pause(pause_s))
    async with answering(answer) as (url, _):
        link = new_link(url)
        running = asyncio.create_task(link.run())
        async with asyncio.timeout(PATIENCE_S):
            assert await paused == pytest.approx(pause_s)
        error = link.status().last_error
        assert error is not None and error[1] == text
        running.cancel()
        await asyncio.wait([running])


async def first_of(running: asyncio.Task[None], waiting: object) -> None:
    """Wait for something while the link runs; a link that ended fails the test with its error."""
    waiter = asyncio.ensure_future(waiting)  # type: ignore[call-overload]
    await asyncio.wait([running, waiter], timeout=PATIENCE_S, return_when=asyncio.FIRST_COMPLETED)
    if running.done():
        waiter.cancel()
        running.result()
    assert waiter.done()
