"""The admission tickets that a `DirectClient` presents to its relays."""

import asyncio

import pytest
from aiohttp import web

from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.network.http_response import TICKET_HEADER
from rmb_peer.sdk import DirectClient
from tests.support.gateways import new_identity
from tests.support.hosted_registry import serve
from tests.support.waiting import until


@pytest.mark.parametrize("is_shared", [False, True])
async def test_each_relay_gets_only_its_own_ticket(is_shared):
    shown = {}

    def relay():
        async def reject(request):
            shown[f"ws://{request.host}"] = request.headers.get(TICKET_HEADER)
            return web.Response(status=503)

        app = web.Application()
        app.router.add_get("/", reject)
        return serve(app)

    async with relay() as a, relay() as b, relay() as c:
        urls = [url.replace("http", "ws") for url in (a, b, c)]
        ticket = "all" if is_shared else {urls[0]: "first", urls[1].removeprefix("ws://"): "second"}
        client = DirectClient(new_identity(), urls, registry=MemoryRegistry(), register=True, ticket=ticket)
        connecting = asyncio.create_task(client.__aenter__())
        await until(lambda: len(shown) == len(urls))
        await end_tasks([connecting])
    assert [shown[url] for url in urls] == (["all"] * 3 if is_shared else ["first", "second", None])


def test_a_ticket_for_another_relay_is_an_error_that_does_not_show_it():
    with pytest.raises(ValueError, match=r"must be one of the relays: ws://a\.test$"):
        DirectClient(new_identity(), ["ws://a.test"], ticket={"secret": "ws://a.test"})
