"""Helpers that probe a relay: fetch its description from `/.well-known/rmb`, or send a test message through it."""

import time
from typing import TYPE_CHECKING, Any

from rmb_peer.protocol.errors import LocalError

if TYPE_CHECKING:
    from rmb_peer.registry.http import Reply
    from rmb_peer.sdk.direct import DirectClient
    from rmb_peer.sdk.handling import Request

HELLO = "hello"
"""The command name of the test request that a client sends to itself through a relay.

No service receives it, since it is addressed to the client's own session.
"""

HELLO_S_MAX = 10.0
"""Timeout in seconds for the test request that a client sends to itself through a relay."""


class NoEcho(LocalError):
    """A client sent a test request to itself through a relay, and got no response.

    The error message gives the reason.
    """


def facts_of(reply: "Reply") -> dict[str, Any]:
    """Return the JSON object in which a relay describes itself, from its response to `/.well-known/rmb`.

    Return an empty dict if the response has no such object, as with other relay implementations.
    """
    return reply.body if reply.status == 200 and isinstance(reply.body, dict) else {}


async def ask_relay(url: str) -> "Reply":
    """Fetch the self-description of the relay at the WebSocket `url` from its HTTP path `/.well-known/rmb`.

    Return the HTTP response, from which `facts_of` extracts the JSON object.

    Raises:
        RegistryUnavailable: there is no response, or a reverse proxy responded instead of the relay.
    """
    from rmb_peer.registry.discovered import describe_relay

    return await describe_relay(url)


async def greet_ourselves(client: "DirectClient") -> float:
    """Send a request through the relay to the client's own session, and return the round-trip time in seconds.

    Raises:
        NoEcho: no response arrived.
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
        raise NoEcho(f"the loopback message did not come back: {error}") from None
    return time.monotonic() - began_s
