"""Hostile parts of a directory that have valid signatures, and a server that sends them."""

import json
from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.test_utils import TestServer

from rmb_peer.protocol.directory.entry import VALUE_CHARS_MAX, Entry, Version
from tests.support import hostile
from tests.support.directory import NETWORK, entry

LONG_LABEL = "a" * 64 + ".localhost"
"""A name that cannot be encoded for DNS, so no lookup is made."""


def url(rng):
    """Return a relay's URL that may be malformed. It is for parsers only: do not connect to it."""
    host = rng.choice(("relay.test", "relay.test", "Relay.Test", "[::1]", "127.1", "xn--.test", "_", LONG_LABEL))
    text = f"{rng.choice(('ws', 'wss'))}://{host}{rng.choice(('', '', ':443', ':80', ':080', ':', ':0', ':9/a?b#c'))}"
    at = rng.choice((0, len(text), rng.randrange(len(text))))
    return text if rng.random() < 0.5 else text[:at] + rng.choice(hostile.TEXTS) + text[at:]


def unchecked_entry(fact, signer=NETWORK, sequence=1, **fields):
    """Sign a fact with some of its fields replaced by any values."""
    value = json.dumps(json.loads(entry(fact).value) | fields)
    return Entry.make(signer, fact.place, Version(1, sequence), value[:VALUE_CHARS_MAX])


def mutated_entry(rng, fact, signer=NETWORK):
    """Return the JSON of a signed entry, in which one field of the fact may be hostile."""
    fields = {rng.choice(fact._fields): hostile.json_value(rng)} if rng.random() < 0.4 else {}
    if "url" in fact._fields:
        fields.setdefault("url", url(rng))
    return unchecked_entry(fact, signer, rng.randrange(1, 1000), **fields).to_json()


@asynccontextmanager
async def serving(page_for):
    """Yield the URL of a server on loopback that responds to each request with `page_for(path)`."""

    async def respond(request):
        return web.json_response(page_for(request.path))

    (app := web.Application()).router.add_route("*", "/{path:.*}", respond)
    async with TestServer(app) as server:
        yield f"ws://127.0.0.1:{server.port}"
