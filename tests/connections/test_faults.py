"""An open connection carries numbered bytes while relays, addresses, gateways, clocks and Redis servers fail."""

import asyncio
import json
import re
from array import array
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest
import pytest_asyncio

from rmb_peer.connections.channels import DROPPED
from rmb_peer.queues import keys
from tests.benchmarks.failover import all_connected
from tests.connections.test_tcp import Setup, is_reset
from tests.connections.test_tcp import channel as channel
from tests.faults.clock import Clock
from tests.support.ports import server_port
from tests.support.programs import GatewayProgram, Network, Program, RelayProgram, new_secret, running, site
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

NUMBERS = array("I", range(4_000_000)).tobytes()
FIRST_BYTES = 1_000_000


class Line(TcpProxy):
    """The way to one relay."""

    def __init__(self, target):
        super().__init__(target)
        self.carried_bytes, self._dead = 0, set()

    def change_address(self):
        """The open connections carry nothing more, not even their end, and new ones come from another address."""
        self._dead, self.source = set(self._connections.values()), "127.0.0.2"

    async def to_server(self, data, connection):
        if connection in self._dead:
            await asyncio.Event().wait()
        self.carried_bytes += len(data)
        return data

    to_client = to_server


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory):
    """Two sites with two relays. The caller's gateway has a clock of its own, and the other can have a standby."""
    folder = tmp_path_factory.mktemp("faults")
    async with AsyncExitStack() as stack:
        relays, registry = {}, ()
        for name in ("registry", "other"):
            line = await stack.enter_async_context(Line(server_port()))
            relay = RelayProgram(folder / name, "--domain", f"localhost:{line.port}", *registry, port=line.target)
            relays[line] = await stack.enter_async_context(running(relay))
            registry = registry or ("--registry", f"http://localhost:{line.port}")
        urls, secret = [f"ws://localhost:{line.port}" for line in reversed(relays)], new_secret()
        clock = Clock(folder / "clock")
        with pytest.MonkeyPatch.context() as patch:
            for variable, value in clock.environment.items():
                patch.setenv(variable, value)
            near = await stack.enter_async_context(site(folder / "near", urls, *registry))
        far = await stack.enter_async_context(site(folder / "far", urls, *registry, "--standby", secret=secret))
        standby = GatewayProgram(urls, far.store.url, secret, *registry, "--standby")
        yield SimpleNamespace(net=Network(relay, [near, far]), relays=relays, urls=urls, clock=clock, standby=standby)


@pytest_asyncio.fixture(loop_scope="module")
async def setup(world):
    for relay in world.relays.values():
        if not relay.runs:
            await relay.start()
    for place in world.net.sites:
        await all_connected(place, world.urls)
    async with AsyncExitStack() as stack:
        made = Setup(world.net, None, stack)
        await made.listen()
        yield made


@asynccontextmanager
async def transfer(setup):
    """Run the block while bytes flow in both directions. All of them must then arrive, with a clean end."""
    ends = await setup.pair()
    for _, writer in ends:
        writer.write(NUMBERS)
    firsts = [await asyncio.wait_for(reader.readexactly(FIRST_BYTES), PATIENCE_S) for reader, _ in ends]
    yield
    for _, writer in ends:
        writer.write(NUMBERS[:FIRST_BYTES])
        writer.write_eof()
    rests = await asyncio.wait_for(asyncio.gather(*(reader.read() for reader, _ in ends)), 2 * PATIENCE_S)
    sent = NUMBERS + NUMBERS[:FIRST_BYTES]
    assert [first + rest == sent for first, rest in zip(firsts, rests, strict=True)] == [True, True]


@pytest.mark.release
async def test_it_survives_the_loss_of_the_relay_in_use(world, setup):
    await setup.serve()
    await setup.forward()
    before = {line: line.carried_bytes for line in world.relays}
    async with transfer(setup):
        await world.relays[max(before, key=lambda line: line.carried_bytes - before[line])].kill()


@pytest.mark.release
async def test_it_survives_a_changed_address(world, setup):
    await setup.serve()
    await setup.forward()
    async with transfer(setup):
        for line in world.relays:
            line.change_address()


@asynccontextmanager
async def forward_on(clock, setup):
    """Run `forward` with the clock of its gateway."""
    words = ("forward", "0", str(setup.far.twin), "db", "-r", setup.near.store.url)
    async with running(Program("rmb_peer", *words, env=clock.environment)) as forward:
        setup.port = int((await forward.event("listening"))["address"].rpartition(":")[2])
        try:
            yield forward
        finally:
            clock.set(0)


@pytest.mark.release
async def test_it_survives_a_clock_that_is_three_minutes_wrong_and_a_new_one_is_told_of_it(world, setup):
    await setup.serve()
    async with forward_on(world.clock, setup) as forward:
        for offset_s in (180, -180):
            async with transfer(setup):
                world.clock.set(offset_s)
        await is_reset(await setup.connect())
        assert "clocks" in (await forward.event("connection failed"))["reason"]


@pytest.mark.release
async def test_it_continues_when_a_clock_that_is_too_wrong_is_corrected(world, setup):
    async def is_reported():
        problem = json.loads(await setup.near.redis.get(keys.STATUS_LIVE))["clock_problem"]
        return re.search(r"is (59|60)\d s behind", problem or "")

    await setup.serve()
    async with forward_on(world.clock, setup), transfer(setup):
        world.clock.set(-600)
        await until(is_reported)
        world.clock.set(0)


async def test_it_survives_full_redis_servers_and_a_new_one_opens(world, setup):
    await setup.serve()
    await setup.forward()
    try:
        async with transfer(setup):
            for place in world.net.sites:
                await place.redis.config_set("maxmemory", 1)
        await setup.pair()
    finally:
        for place in world.net.sites:
            await place.redis.config_set("maxmemory", 0)
    await setup.pair()


@pytest.mark.release
@pytest.mark.parametrize("channel", ["lists"], indirect=True)
async def test_on_the_lists_it_continues_when_redis_has_room_again(setup, channel):
    await setup.serve()
    await setup.forward()
    async with transfer(setup):
        await setup.far.redis.config_set("maxmemory", 1)
        try:
            await until(lambda: re.search(f'"{DROPPED}"}} [1-9]', "".join(setup.service.metrics())))
        finally:
            await setup.far.redis.config_set("maxmemory", 0)


@pytest.mark.release
async def test_it_survives_a_takeover_by_a_standby(world, setup):
    await setup.serve()
    await setup.forward()
    await Program.start(world.standby)
    try:
        await world.standby.event("standby")
        async with transfer(setup):
            await setup.far.gateway.kill()
        await setup.pair()
    finally:
        await world.standby.stop()
        await setup.far.gateway.start()
