"""`compress` and `unordered` from the SDK, through real gateways and a real relay."""

import asyncio
import os

import pytest

from rmb_peer.sdk import Client
from tests.support.programs import network, payload

pytestmark = pytest.mark.slow


async def test_a_small_call_and_large_unordered_ones_all_arrive(tmp_path):
    datas = [os.urandom(3_000_000), b"text " * 1_000_000, b"small"]
    async with network(tmp_path, (), ()) as net, Client(net.sites[0].store.url) as client:
        b = net.sites[1]
        calls = [client.call(b.twin, "test.echo", data, compress=True, unordered=True) for data in datas]
        answers = asyncio.gather(*calls)
        for _ in datas:
            request = await b.pop("msgbus.test.echo")
            await b.respond(request, payload(request))
        assert [answer.payload for answer in await answers] == datas
