"""Access rules end open streams, through real gateways and an SDK service."""

import asyncio
import os
import signal
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from rmb_peer.queues import keys
from rmb_peer.sdk import Client, RemoteError, Service
from tests.sdk.test_service import serving
from tests.support.programs import network
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    config = tmp_path_factory.mktemp("denied") / "gateway.toml"
    config.touch()
    async with network(config.parent, ("--name", "porto"), ("--config", str(config)), ("--name", "faro")) as net:
        yield net, config


class Setup:
    """The commands `log` and `news`, which send each item that is put in their queue in `lines`."""

    def __init__(self, net, config, client, stack):
        self.caller, self.site, _ = net.sites
        self.config, self.client, self.stack = config, client, stack
        self.lines = {name: asyncio.Queue() for name in ("log", "news")}
        self.started, self.stopped = ({name: asyncio.Event() for name in self.lines} for _ in range(2))

    async def follow(self, request):
        self.started[request.command].set()
        try:
            while True:
                yield await self.lines[request.command].get()
        finally:
            self.stopped[request.command].set()

    async def open(self, command):
        parts = await self.stack.enter_async_context(self.client.stream(self.site.twin, command, timeout_s=120))
        await self.continues(command, parts)
        return parts

    async def continues(self, command, parts):
        self.lines[command].put_nowait(b"line")
        assert (await anext(parts)).payload == b"line"

    async def is_denied(self, command, reading):
        with pytest.raises(RemoteError, match="no longer allowed") as caught:
            await asyncio.wait_for(reading, PATIENCE_S)
        assert caught.value.code == 403
        await asyncio.wait_for(self.stopped[command].wait(), PATIENCE_S)

    async def reload(self, text):
        self.config.write_text(text)
        self.site.gateway.events.clear()
        os.kill(self.site.gateway.pid, signal.SIGHUP)
        await self.site.gateway.event("configuration reloaded")


@pytest_asyncio.fixture(loop_scope="module")
async def setup(shared):
    net, config = shared
    async with Client(net.sites[0].store.url) as client, AsyncExitStack() as stack:
        made, service = Setup(net, config, client, stack), Service(net.sites[1].store.url)
        for command in made.lines:
            service.add(command, made.follow)
        await made.reload("")
        await stack.enter_async_context(serving(service))
        stack.callback(service.abort)
        yield made


@pytest.mark.parametrize("rule", ['deny = ["{twin}:log"]', 'deny = ["porto:log"]', 'allow = ["porto:news"]'])
async def test_a_reload_ends_only_the_streams_that_it_denies(setup, rule):
    log, news = await setup.open("log"), await setup.open("news")
    await setup.reload(rule.format(twin=setup.caller.twin))
    await setup.is_denied("log", anext(log))
    await setup.continues("news", news)


async def test_a_name_that_is_still_being_resolved_ends_no_stream(setup):
    """Until `faro` is resolved, its rule applies to every site."""
    log, news = await setup.open("log"), await setup.open("news")
    await setup.reload(f'deny = ["faro:*", "{setup.caller.twin}:log"]')
    await setup.is_denied("log", anext(log))
    await setup.continues("news", news)


async def test_a_request_from_before_the_reload_opens_no_stream(setup):
    news = await setup.open("news")
    log = await setup.stack.enter_async_context(setup.client.stream(setup.site.twin, "log"))
    reading = asyncio.ensure_future(anext(log))
    await asyncio.wait_for(setup.started["log"].wait(), PATIENCE_S)
    await setup.reload(f'deny = ["{setup.caller.twin}:*"]')
    await setup.is_denied("news", anext(news))
    setup.lines["log"].put_nowait(b"secret")
    await setup.is_denied("log", reading)


async def test_a_restored_stream_meets_the_new_rules(setup):
    log, news = await setup.open("log"), await setup.open("news")
    await setup.site.gateway.kill()
    setup.lines["log"].put_nowait(b"secret")
    setup.config.write_text(f'deny = ["{setup.caller.twin}:log"]')
    await setup.site.gateway.start()
    await setup.is_denied("log", anext(log))
    await setup.continues("news", news)


async def test_a_stream_of_an_earlier_release_ends_when_its_twin_may_call_nothing(setup):
    """That release stored no command."""
    log = await setup.open("log")
    await setup.site.gateway.kill()
    await setup.site.redis.delete("rmb:streams:commands")
    assert await setup.site.redis.exists(keys.STREAMS_SENT)
    setup.config.write_text(f'allow = ["{setup.caller.twin}:log"]')
    await setup.site.gateway.start()
    await setup.continues("log", log)
    await setup.reload(f'deny = ["{setup.caller.twin}:*"]')
    await setup.is_denied("log", anext(log))
