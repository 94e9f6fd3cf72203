"""Connection setup for a relay: TCP (direct or through a proxy), TLS and the WebSocket handshake."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence

from websockets.client import ClientProtocol
from websockets.typing import Subprotocol
from websockets.uri import parse_uri

from rmb_peer.runtime.network.authorities import client_context
from rmb_peer.runtime.network.proxies import proxy_for
from rmb_peer.runtime.network.relay_trust import current_trust
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.proxy import connect_through
from rmb_peer.transport.tcp import connect_tcp

DIAL_S_MAX = 10.0
"""Connect timeout, including all handshakes. The relay's own timeout is similar."""

Connect = Callable[[Callable[[], ClientSocket], ssl.SSLContext | None], Awaitable[ClientSocket]]
"""A function that returns a connection, given a factory for it and the TLS context."""


async def dial(
    url: str,
    offered: Sequence[str],
    frame_bytes_max: int,
    *,
    headers: Mapping[str, str] | None = None,
    dial_s_max: float = DIAL_S_MAX,
    addresses: Sequence[str] = (),
    connect: Connect | None = None,
) -> ClientSocket:
    """Open a WebSocket connection to a relay.

    Redirects are treated as rejections: the twin's record names this relay, so the relay must not choose another.

    Args:
        url: the relay's URL, including the token if it is sent in the query.
        offered: subprotocols to offer; if empty, the header is omitted.
        frame_bytes_max: a larger message from the relay closes the connection.
        headers: extra handshake headers.
        dial_s_max: connect timeout, including handshakes.
        addresses: connect to one of these instead of the URL's host, without a proxy.
        connect: opens the connection, for a caller that chooses the route itself.

    Raises:
        OSError: the connection failed; `TimeoutError` if it timed out; `PinMismatch` if the key is not the pinned one.
        InvalidHandshake: the response is not a valid upgrade; `InvalidStatus` if the server rejected the request.
    """
    uri = parse_uri(url)
    subprotocols = [Subprotocol(name) for name in offered] or None

    def new() -> ClientSocket:
        return ClientSocket(ClientProtocol(uri, subprotocols=subprotocols, max_size=frame_bytes_max))

    tls = current_trust().tls_for(uri.host, uri.port, secure=uri.secure)
    if tls is None and uri.secure:
        tls = client_context()
    proxy = None if addresses or connect else proxy_for(uri.host, uri.port, secure=uri.secure)
    try:
        async with asyncio.timeout(dial_s_max):
            if connect is not None:
                connection = await connect(new, tls)
            elif proxy is None:
                sock = await connect_tcp(addresses or [uri.host], uri.port)
                _, connection = await asyncio.get_running_loop().create_connection(
                    new, sock=sock, ssl=tls, server_hostname=uri.host if tls else None
                )
            else:
                await connect_through(proxy, uri.host, uri.port, connection := new(), tls)
            await connection.handshake(headers or {})
    except TimeoutError:
        raise TimeoutError(f"no connection within {dial_s_max:g} s") from None
    except UnicodeError:
        raise OSError(f"{uri.host} is not a valid host name") from None
    return connection
