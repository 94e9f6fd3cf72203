"""HTTP setup at relay startup: listening sockets, the aiohttp runner and the well-known document."""

import socket
from contextlib import AsyncExitStack
from typing import Any

from aiohttp import web

from relay.federation.identity import RelayIdentity
from relay.limits.windows import WINDOW_S
from relay.registry.opening import offered_registry
from relay.settings.config import RelayConfig
from relay.settings.sockets import listen
from relay.start_failed import StartFailed
from rmb_peer import __version__
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.runtime.address import address_text

PROTOCOLS = ("rmb.1", SUBPROTOCOL)
"""WebSocket subprotocols that the relay supports: rmb.1 (one envelope per binary message) and rmb.2 (batches of
envelopes, with acknowledgements).
"""

REQUESTS_S_MAX = 2.0
"""Seconds that a shutdown waits for HTTP requests in progress to finish.

The value was chosen by estimate.
"""

KEEPALIVE_S = 75.0
"""Idle timeout of an HTTP connection, as in common web servers.

Other relays allow 600 s (spec rmb 6.1), which makes it easier to exhaust them with idle connections.
"""


def open_listener(config: RelayConfig, host: str, port: int) -> socket.socket:
    """Open a listening socket, or raise `StartFailed`."""
    try:
        return listen(host, port, shared=config.shared_port)
    except OSError as error:
        reason = str(error.strerror).partition(" (while")[0]  # create_server repeats the address there
        raise StartFailed(f"cannot listen on {address_text(host, port)}: {reason}") from None


async def start_runner(stack: AsyncExitStack, app: web.Application) -> web.AppRunner:
    """Set up an aiohttp runner that is cleaned up with `stack`."""
    runner = web.AppRunner(
        app,
        access_log=None,
        handle_signals=False,
        keepalive_timeout=KEEPALIVE_S,
        shutdown_timeout=REQUESTS_S_MAX,
    )
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    return runner


def well_known_document(
    config: RelayConfig, domains: frozenset[str], identity: RelayIdentity, own_name: str
) -> dict[str, Any]:
    """Return the JSON document served at `/.well-known/rmb`: the relay's protocols, limits and public key."""
    limit = config.rate_limit
    rate = None if limit is None else {"count": limit.frames, "bytes": limit.bytes, "window_s": WINDOW_S}
    return {
        "protocols": list(PROTOCOLS),
        "domains": sorted(domains),
        "limits": {
            "message_bytes_max": config.message_bytes_max,
            "rate": rate,
            "sessions_max": config.sessions_max,
            **config.limits.well_known(),
        },
        "retention": config.retention.well_known(),
        "registry": offered_registry(config),
        "relay_key": identity.public_key.hex(),
        "federation": config.inbound.well_known(own_name),
        "software": f"rmb-relay {__version__}",
    }
