"""No command of a login on an operator's own server reaches the gateway's keys through a second key."""

import hashlib
import re

import pytest
from redis.exceptions import NoPermissionError, ResponseError

from rmb_peer.commands.app import acl_command
from rmb_peer.registry.known_twins import KNOWN_TWINS
from tests.support.services import valkey

pytestmark = pytest.mark.slow

HIDDEN = {
    "georadius": "none 1 1 1 km STORE mine STORE {}",
    "georadiusbymember": "none a 1 km STOREDIST mine STOREDIST {}",
    "xread": "COUNT 1 STREAMS mine {} 0 0",
    "xreadgroup": "GROUP g c STREAMS mine {} > >",
}
"""The commands whose keys a server finds by a keyword. Those of all others have fixed places, or follow a count."""


async def test_each_command_that_finds_keys_by_a_keyword_is_checked_or_denied(tmp_path):
    async with valkey(tmp_path, port=0) as (_, redis):
        line = acl_command("redis://127.0.0.1", "app-shop", hashlib.sha256(b"secret").hexdigest())
        await redis.execute_command(*line.split())
        redis.set_response_callback("COMMAND", lambda reply, **_: reply)
        by_keyword = {
            name.decode()
            for name, *_, specifications, _ in await redis.execute_command("COMMAND")
            if re.search("b'(keyword|unknown)'", repr(specifications))
        }
        await redis.auth("secret", "app-shop")
        for name in by_keyword - HIDDEN.keys():
            with pytest.raises(NoPermissionError, match="to run the"):
                await redis.execute_command(name, *["1"] * 5)
        for name, arguments in HIDDEN.items():
            with pytest.raises(ResponseError, match="to run the" if name.startswith("geo") else "to access"):
                await redis.execute_command(name, *arguments.format(KNOWN_TWINS).split())
