"""Connections to a relay through an HTTP CONNECT or SOCKS proxy."""

import asyncio
import re
import socket
import ssl

from rmb_peer.runtime.network.authorities import client_context
from rmb_peer.runtime.network.failures import handshake_errors_unwrapped, proxy_unreachable
from rmb_peer.runtime.network.proxies import TUNNEL_CLOSED, Proxy, ProxyFailed
from rmb_peer.transport.tcp import connect_tcp

ANSWER_BYTES_MAX = 16 * 1024
"""Maximum size of a proxy's response to CONNECT."""

_CONNECTED = re.compile(rb"HTTP/1\.[01] 2\d\d\b")


async def connect_through(
    proxy: Proxy, host: str, port: int, connection: asyncio.Protocol, tls: ssl.SSLContext | None, *, address: str = ""
) -> None:
    """Connect to a relay through a proxy.

    Args:
        proxy: the result of `proxies.proxy_for`.
        host: the relay's host.
        port: the relay's port.
        connection: the asyncio protocol to attach to the tunnel.
        tls: context for TLS with the relay, or `None` for no TLS.
        address: what the proxy is asked for, if not `host`.

    Raises:
        OSError: the connection failed; `ProxyFailed` if the proxy did not open the tunnel.
    """
    loop = asyncio.get_running_loop()
    name = host if tls else None
    if proxy.is_socks:
        sock = await _socks(proxy, address or host, port)
        await loop.create_connection(lambda: connection, sock=sock, ssl=tls, server_hostname=name)
        return
    transport = await _tunnel(proxy, address or host, port)
    transport.set_protocol(connection)
    if tls:
        with handshake_errors_unwrapped():
            encrypted = await loop.start_tls(transport, connection, tls, server_hostname=name)
        if encrypted is None:  # the connection was lost before the handshake began
            raise ProxyFailed(TUNNEL_CLOSED)
        transport = encrypted
    connection.connection_made(transport)


async def _socks(proxy: Proxy, host: str, port: int) -> socket.socket:
    from python_socks import ProxyConnectionError, ProxyError, ProxyType
    from python_socks.async_.asyncio import Proxy as SocksProxy

    kind = ProxyType.SOCKS4 if proxy.socks_version == 4 else ProxyType.SOCKS5
    try:
        socks = SocksProxy(kind, proxy.host, proxy.port, proxy.user, proxy.password, rdns=proxy.resolves_names)
        return await socks.connect(host, port)
    except ProxyConnectionError as error:
        raise proxy_unreachable(error.__cause__ or error) from None
    except ProxyError as error:
        raise ProxyFailed(f"the proxy rejected the connection: {error}") from None


async def _tunnel(proxy: Proxy, host: str, port: int) -> asyncio.Transport:
    """Open a tunnel to the relay with HTTP CONNECT (RFC 9110, 9.3.6).

    `python_socks` can do this too, but it fails if the proxy's response arrives in several parts.
    """
    secure = proxy.scheme == "https"
    name = proxy.host if secure else None
    try:
        sock = await connect_tcp([proxy.host], proxy.port)
        transport, response = await asyncio.get_running_loop().create_connection(
            _ConnectResponse, sock=sock, ssl=client_context() if secure else None, server_hostname=name
        )
    except OSError as error:
        raise proxy_unreachable(error) from None
    target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    request = f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n"
    if proxy.login is not None:
        request += f"Proxy-Authorization: {proxy.login}\r\n"
    try:
        transport.write(f"{request}\r\n".encode())
        head = await response.complete
        if not _CONNECTED.match(head):
            status = head.partition(b"\r\n")[0][:200].decode(errors="replace")
            raise ProxyFailed(f"the proxy did not open a tunnel: {status or 'no response'}")
        if response.has_ended:
            raise ProxyFailed(TUNNEL_CLOSED)
    except BaseException:
        transport.abort()
        raise
    return transport


class _ConnectResponse(asyncio.Protocol):
    """A reader for the headers of a proxy's CONNECT response.

    It cannot consume tunnel data by accident, because the relay sends nothing until the client has sent something.
    """

    def __init__(self) -> None:
        self.complete: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self.has_ended = False
        self._head = b""

    def data_received(self, data: bytes) -> None:
        self._head += data
        if b"\r\n\r\n" in self._head or len(self._head) > ANSWER_BYTES_MAX:
            self._end()

    def eof_received(self) -> None:
        self.has_ended = True

    def connection_lost(self, exc: Exception | None) -> None:
        self.has_ended = True
        self._end()

    def _end(self) -> None:
        if not self.complete.done():
            self.complete.set_result(self._head)
