"""Asks a relay what it says about itself at `/.well-known/rmb`, and sends a message through it to ourselves."""

import time
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import LocalError

if TYPE_CHECKING:
    from rmb_peer.registry.http import Reply
    from rmb_peer.sdk.direct import DirectClient
    from rmb_peer.sdk.handling import Request

HELLO = "hello"
"""The command of the message to ourselves; no service hears it, since it goes to our own session."""

HELLO_S_MAX = 10.0
"""Longest wait for it."""


class NoEcho(LocalError):
    """A message to ourselves did not come back; the text says why."""


def facts_of(reply: "Reply") -> dict[str, Any]:
    """A relay's self-description; empty for other implementations."""
    return reply.body if reply.status == 200 and isinstance(reply.body, dict) else {}


async def ask_relay(url: str) -> "Reply":
    """Ask the relay at a WebSocket URL about itself; see `facts_of`.

    Raises:
        RegistryUnavailable: nobody answers there, or a web server in place of the relay.
    """
    from rmb_peer.registry.discovered import WELL_KNOWN_PATH
    from rmb_peer.registry.http import JsonClient
    from rmb_peer.registry.urls import http_of_relay

    client = JsonClient(http_of_relay(url) + urlsplit(url).path.rstrip("/"))
    try:
        return await client.request("GET", WELL_KNOWN_PATH)
    finally:
        await client.close()


async def greet_ourselves(client: "DirectClient") -> float:
    """Send a message to our own session, through the relay and back; returns the seconds that it took.

    Raises:
        NoEcho: it did not come.
    """
    from rmb_peer.sdk.calls import Call
    from rmb_peer.sdk.errors import CallError, RmbSdkError

    assert client.twin is not None

    @client.command(HELLO)
    async def hello(request: "Request") -> str:
        return HELLO

    began_s = time.monotonic()
    try:
        [answer] = await client.call_many([Call(client.twin.id, HELLO, session=client.session)], timeout_s=HELLO_S_MAX)
        if isinstance(answer, CallError):
            raise answer
    except RmbSdkError as error:
        raise NoEcho(f"a message to ourselves did not come back: {error}") from None
    return time.monotonic() - began_s
