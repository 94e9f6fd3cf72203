"""What others notice when the relay stops: notice, then sessions one by one; and the port for operators."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import aiohttp
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.protocol import State

from relay.federation.inbound.settings import InboundSettings
from relay.http.draining import stop_one_by_one
from relay.settings.operations import OperationSettings
from rmb_peer.protocol.link.outcomes import IS_AT_PEER
from tests.support.federation import nodes
from tests.support.link_client import link_client
from tests.support.relay import Directory, receive, relay, request, send
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def gate(monkeypatch: pytest.MonkeyPatch) -> asyncio.Event:
    """The session that came first is told to go at once, the others when this is set."""
    opened = asyncio.Event()

    async def sleep(seconds: float) -> None:
        await opened.wait()

    monkeypatch.setattr(
        "relay.http.server.stop_one_by_one", partial(stop_one_by_one, sleep=sleep, shuffle=lambda _: None)
    )
    return opened


async def get(address: str, path: str) -> int:
    async with aiohttp.ClientSession() as session, session.get(f"http://{address}{path}") as answer:
        return answer.status


async def test_the_port_for_operators(tmp_path: Path) -> None:
    """What it offers is nowhere else; what gateways need is not there."""
    operating = OperationSettings(admin_host="127.0.0.1")
    async with relay(tmp_path, Directory(), operating=operating) as bed:
        for path in ("/metrics", "/healthz", "/readyz"):
            assert await get(bed.app.address, path) == 404
            assert await get(bed.app.admin_address, path) == 200
        assert await get(bed.app.admin_address, "/.well-known/rmb") == 404
        assert await get(bed.app.address, "/.well-known/rmb") == 200


async def test_notice_is_given_first(tmp_path: Path) -> None:
    """Not ready, while messages still flow and new sessions are taken; then clients hear when to come back."""
    operating = OperationSettings(drain_notice_s=600.0, admin_host="127.0.0.1")
    async with relay(tmp_path, Directory(7, 9), operating=operating) as bed:
        app = bed.app
        assert await get(app.admin_address, "/readyz") == 200
        async with bed.client(7) as first:
            giving_notice = asyncio.Event()
            patience = asyncio.Event()

            async def sleep(seconds: float) -> None:
                assert seconds == 600.0
                giving_notice.set()
                await patience.wait()

            app._sleep = sleep
            stopping = asyncio.create_task(app.__aexit__(None, None, None))
            await giving_notice.wait()
            assert await get(app.admin_address, "/readyz") == 503
            async with bed.client(9) as second:
                await send(first, request(7, 9, "while stopping"))
                assert (await receive(second)).uid == "while stopping"
            patience.set()
            with pytest.raises(ConnectionClosed) as closed:
                await receive(first)
            assert closed.value.rcvd is not None
            assert (closed.value.rcvd.code, closed.value.rcvd.reason) == (
                1001,
                "relay is shutting down; retry after 2 s",
            )
        await stopping


async def test_those_who_are_not_told_yet_are_served(tmp_path: Path, gate: asyncio.Event) -> None:
    """Between the first and the last that is told to go, messages flow, and nobody new comes in."""
    async with relay(tmp_path, Directory(7, 8, 9), operating=OperationSettings(drain_s=3600.0)) as bed:
        clients = {}
        async with AsyncExitStack() as stack:
            for twin in (7, 8, 9):
                clients[twin] = await stack.enter_async_context(bed.client(twin))
            stopping = asyncio.create_task(bed.app.__aexit__(None, None, None))
            await until(lambda: bed.app.metrics.sessions() == 2)
            left = [twin for twin, client in clients.items() if client.state is State.OPEN]
            gone = await until(lambda: [twin for twin, client in clients.items() if client.state is not State.OPEN])
            one, other = (twin for twin in left if twin not in gone)
            await send(clients[one], request(one, other, "still"))
            assert (await receive(clients[other])).uid == "still"
            with pytest.raises(OSError, match="Connect call failed"):
                await bed.client(gone[0])
            gate.set()
            await stopping


async def test_what_would_only_wait_here_stays_its_senders(tmp_path: Path, gate: asyncio.Event) -> None:
    """An envelope for a session that has gone already is neither stored nor confirmed, so that its sender takes it to
    another relay; those for sessions that are still here arrive."""
    async with (
        relay(tmp_path, Directory(7, 8, 9), operating=OperationSettings(drain_s=3600.0)) as bed,
        link_client(bed, 9) as gone,
        link_client(bed, 7) as sender,
        link_client(bed, 8) as there,
    ):
        await there.warm()
        stopping = asyncio.create_task(bed.app.__aexit__(None, None, None))
        assert (await gone.closed())[0] == 1001
        await sender.send(request(7, 9, "late"), request(7, 8, "in time"), request(7, 9, "later"))
        assert (await there.receive())[1].uid == "in time"
        assert await sender.outcome("in time") == IS_AT_PEER
        assert await bed.waiting("9") == []
        gate.set()
        assert (await sender.closed())[0] == 1001
        assert sender.link.unended == 2
        await stopping


async def test_what_a_session_has_not_confirmed_stays_its_senders(
    tmp_path: Path, gate: asyncio.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An envelope that a session was given from memory and has not confirmed when it goes is neither stored nor
    confirmed to its sender."""
    monkeypatch.setattr("relay.connections.frames.FLUSH_S_MAX", 0.05)
    async with (
        relay(tmp_path, Directory(7, 9), operating=OperationSettings(drain_s=3600.0), direct_s_max=600.0) as bed,
        link_client(bed, 9) as gone,
        link_client(bed, 7) as sender,
    ):
        await gone.warm()
        gone.auto = False
        await sender.send(request(7, 9, "confirmed"), request(7, 9, "given"))
        (first, _), _ = await gone.receive(), await gone.receive()
        await gone.settle(first)
        assert await sender.outcome("confirmed") == IS_AT_PEER
        stopping = asyncio.create_task(bed.app.__aexit__(None, None, None))
        assert (await gone.closed())[0] == 1001
        gate.set()
        assert (await sender.closed())[0] == 1001
        assert sender.link.unended == 1
        assert await bed.waiting("9") == []
        await stopping


async def test_fail_fast_to_a_session_that_was_told_to_go_is_not_refused(tmp_path: Path, gate: asyncio.Event) -> None:
    """It is connecting elsewhere, so it is not offline; a twin that was not here is."""
    async with (
        relay(tmp_path, Directory(7, 8, 9), operating=OperationSettings(drain_s=3600.0)) as bed,
        link_client(bed, 9) as gone,
        link_client(bed, 7) as sender,
    ):
        stopping = asyncio.create_task(bed.app.__aexit__(None, None, None))
        assert (await gone.closed())[0] == 1001
        await sender.send(request(7, 9, "moving", tags="fail-fast"), request(7, 8, "offline", tags="fail-fast"))
        assert (await sender.outcome("offline")).reason == "destination offline"
        gate.set()
        assert (await sender.closed())[0] == 1001
        assert sender.link.unended == 1
        await stopping


@pytest.mark.release
async def test_what_is_for_another_relay_stays_its_senders(tmp_path: Path, gate: asyncio.Event) -> None:
    """It would wait in an outbox that nobody empties."""
    async with nodes(tmp_path, 2) as [stops, other]:
        for twin, node in ((7, stops), (8, stops), (9, other)):
            stops.directory.add(twin, relays=(node.name,))
        await other.down()
        async with link_client(stops, 8) as gone, link_client(stops, 7) as sender:
            stopping = asyncio.create_task(stops.stop())
            assert (await gone.closed())[0] == 1001
            await sender.send(request(7, 9, "abroad"), request(7, 7, "handled"))
            await sender.outcome("handled")
            gate.set()
            assert (await sender.closed())[0] == 1001
            assert sender.link.unended == 1
            await stopping
        assert await stops.waiting(other.name) == 0


async def test_other_relays_are_told_to_try_again(tmp_path: Path, gate: asyncio.Event) -> None:
    """What they post for a session that is not connected is not taken; what can be delivered is."""
    config = {"operating": OperationSettings(drain_s=3600.0), "inbound": InboundSettings(open_to_all=True)}
    async with relay(tmp_path, Directory(7, 8, 9), **config) as bed, aiohttp.ClientSession() as http:

        async def post(twin: int, uid: str = "q", **options: str) -> tuple[int, str, str | None]:
            data = request(5, twin, uid, **options).SerializeToString()
            async with http.post(f"{bed.http}/", data=data) as answer:
                return answer.status, await answer.text(), answer.headers.get("Retry-After")

        async with bed.client(9) as gone, bed.client(7) as there:
            assert (await post(7, "before"))[0] == 202
            assert (await receive(there)).uid == "before"
            stopping = asyncio.create_task(bed.app.__aexit__(None, None, None))
            await gone.wait_closed()
            again = (503, "relay is shutting down", "2")
            assert await post(8) == again
            assert await post(9) == again
            assert await post(9, tags="fail-fast") == again
            assert await post(8, tags="fail-fast") == (404, "destination offline", None)
            assert (await post(7, "while stopping"))[0] == 202
            assert (await receive(there)).uid == "while stopping"
            assert await bed.waiting("9") == await bed.waiting("8") == []
            gate.set()
            await stopping
