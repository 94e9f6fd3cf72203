"""Large durable messages between real gateways."""

import base64
import os

import pytest

from rmb_peer.queues import keys
from tests.support.programs import network, payload, request_json


@pytest.mark.release
async def test_a_site_that_allows_no_calls_does_not_take_the_pieces_of_a_response_for_a_flood(tmp_path):
    request, response = os.urandom(2**20), os.urandom(15 * 2**20)
    caller_flags = ("-k", "ed25519", "--allow", "999:other")
    relay_flags = ("--message-bytes-max", "1MiB")  # so only pieces pass
    async with network(tmp_path, caller_flags, ("-k", "ed25519"), relay_flags=relay_flags) as net:
        a, b = net.sites
        entry = request_json(b.twin, dat=base64.b64encode(request).decode(), keep=3600, exp=600)
        await a.redis.lpush(keys.LOCAL_REQUESTS, entry)
        received = await b.pop("msgbus.test.echo")
        await b.respond(received, response)
        assert (payload(received) == request, payload(await a.pop()) == response) == (True, True)
        assert "too many messages" not in str(a.gateway.events)
