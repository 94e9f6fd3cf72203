"""One table of values that languages encode differently. A driver makes each from its name."""

import json
from base64 import b64decode
from datetime import datetime

from tests.clients.calling import failure

TIME = datetime.fromisoformat("2030-01-02T10:00:00+01:00")
INTEGER = 2**63 - 1
HALF_EMOJIS = ("half-emoji", "long-half-emoji")


def _check_time(text):
    """`fromisoformat` would accept a time without seconds, and RFC 3339 does not."""
    assert text[16] == ":"
    assert datetime.fromisoformat(text) == TIME


async def _sent(bench, name):
    bench.begin("call", value=name)
    request = await bench.request()
    await bench.respond(request, json=1)
    assert await bench.outcome() == {"result": 1}
    return b64decode(request["dat"])


async def _returned(bench, name):
    return b64decode((await bench.work("value", name, **{"as": "bytes"}))["result"])


async def values_have_the_same_bytes(bench):
    for encoded in (_sent, _returned):
        _check_time(json.loads(await encoded(bench, "time")))
        assert await encoded(bench, "integer") == str(INTEGER).encode()
        if bench.language.replaces_invalid_text:
            for name in HALF_EMOJIS:
                assert json.loads(await encoded(bench, name))["text"].lstrip("a") == "\ufffd"


async def values_have_the_same_errors(bench):
    assert failure(await bench.work("value", "oversized")) == (413, True)
    if bench.language.replaces_invalid_text:
        return
    for name in HALF_EMOJIS:
        assert failure(await bench.ask("call", value=name)) in ((400, False), (None, None))
        assert failure(await bench.work("value", name)) == (500, True)
    await bench.round_trip()
