"""Connections to other relays where the environment names a proxy.

The direct route has a head start, because a proxy that is set for other programs may not lead to the relays. The proxy
is asked for an IP address that the address policy has allowed: it could resolve an untrusted name to an internal host.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, TypeVar

import aiohttp
from aiohttp.client_proto import ResponseHandler

from relay.directory.addresses import AddressForbidden, effective_address
from relay.federation.resolver import CheckedResolver
from rmb_peer.runtime.network.aborting import abort
from rmb_peer.runtime.network.authorities import http_tls
from rmb_peer.runtime.network.failures import RELAY_ADVICE, why_unreachable
from rmb_peer.runtime.network.proxies import ProxyFailed, proxy_for
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.proxy import connect_through
from rmb_peer.transport.tcp import connect_tcp

HEAD_START_S = 1.0
"""Seconds after which the proxy is tried although the direct attempt has not failed yet."""

CONNECT_S_MAX = 8.0
"""Seconds for both routes. It is below the callers' timeouts, so that the error has the proxy's reason."""

_ADDRESSES_MAX = 4

P = TypeVar("P", ClientSocket, ResponseHandler)


def has_proxy(host: str, port: int, *, secure: bool) -> bool:
    """Return whether the environment names a proxy for a host, even an invalid one."""
    try:
        return proxy_for(host, port, secure=secure) is not None
    except ProxyFailed:
        return True


class TwoRoutes:
    """The direct and the proxied route to a relay. The caller has checked a host that is an IP address."""

    def __init__(self, resolver: CheckedResolver, host: str, port: int, limit_s: float = CONNECT_S_MAX) -> None:
        self._resolver = resolver
        self._host = host
        self._port = port
        self._limit_s = limit_s

    async def connect(self, new: Callable[[], P], tls: ssl.SSLContext | None) -> P:
        """Return the first connection that is established, with TLS; or raise `AddressForbidden` or `OSError`."""
        attempts = [asyncio.create_task(self._direct(new, tls))]
        chosen = None
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limit_s):
                    await asyncio.wait(attempts, timeout=HEAD_START_S)
                    if not _has_connected(attempts[0]):
                        attempts.append(asyncio.create_task(self._proxied(new, tls)))
                    while not any(map(_has_connected, attempts)) and (left := [a for a in attempts if not a.done()]):
                        await asyncio.wait(left, return_when=asyncio.FIRST_COMPLETED)
            if (chosen := next(filter(_has_connected, attempts), None)) is None:
                raise _failure([one.exception() if one.done() else None for one in attempts])
            return chosen.result()
        finally:
            for one in attempts:
                if one is not chosen:
                    one.add_done_callback(_discard)
                    one.cancel()

    async def _addresses(self) -> list[str]:
        with suppress(ValueError):
            return [str(ip_address(self._host))]
        return [one["host"] for one in await self._resolver.resolve(self._host, self._port)]

    async def _direct(self, new: Callable[[], P], tls: ssl.SSLContext | None) -> P:
        sock = await connect_tcp(await self._addresses(), self._port)
        name = self._host if tls else None
        return (await asyncio.get_running_loop().create_connection(new, sock=sock, ssl=tls, server_hostname=name))[1]

    async def _proxied(self, new: Callable[[], P], tls: ssl.SSLContext | None) -> P:
        host = self._host
        port = self._port
        proxy = proxy_for(host, port, secure=tls is not None)
        assert proxy is not None
        failure: OSError = ProxyFailed("it is not used for a loopback address")
        try:
            targets = [host] if self._resolver.is_trusted(host, port) else await self._addresses()
        except socket.gaierror:
            raise ProxyFailed(f"it gets only checked IP addresses, so add {host} to /etc/hosts") from None
        for target in [one for one in targets if not _is_loopback(one)][:_ADDRESSES_MAX]:
            try:
                await connect_through(proxy, host, port, connection := new(), tls, address=target)
            except OSError as error:
                failure = error
            else:
                return connection
        raise failure


def _is_loopback(host: str) -> bool:
    try:
        return effective_address(ip_address(host)).is_loopback
    except ValueError:
        return host.endswith(".localhost")


def _has_connected(attempt: asyncio.Task[Any]) -> bool:
    return attempt.done() and not attempt.cancelled() and attempt.exception() is None


def _discard(attempt: asyncio.Task[Any]) -> None:
    if _has_connected(attempt) and (transport := attempt.result().transport) is not None:
        abort(transport)


def _failure(errors: list[BaseException | None]) -> BaseException:
    """Combine the routes' errors. A certificate seen through the proxy may be the proxy's, so it is only quoted."""
    if isinstance(errors[0], AddressForbidden | ssl.SSLError):
        return errors[0]
    reasons = ("no connection in time" if error is None else why_unreachable(error, RELAY_ADVICE) for error in errors)
    failure = ProxyFailed(text := "; through the proxy: ".join(reasons))
    failure.strerror = text  # aiohttp shows only this
    failure.__cause__ = errors[-1]  # a rejected certificate makes the caller ask for the relay's new pin
    return failure


class RelayConnector(aiohttp.TCPConnector):
    """An aiohttp connector that obeys an address policy, and uses `TwoRoutes` where a proxy applies."""

    def __init__(self, resolver: CheckedResolver, **options: Any) -> None:
        super().__init__(resolver=resolver, **{"ssl": http_tls(), **options})
        self._checked = resolver

    async def _create_connection(
        self, req: aiohttp.ClientRequest, traces: Any, timeout: aiohttp.ClientTimeout
    ) -> ResponseHandler:
        host = req.url.raw_host or ""
        port = req.port or 0
        if not has_proxy(host, port, secure=req.is_ssl()):
            return await super()._create_connection(req, traces, timeout)
        routes = TwoRoutes(self._checked, host, port, 0.9 * timeout.connect if timeout.connect else CONNECT_S_MAX)
        try:
            return await routes.connect(self._factory, self._get_ssl_context(req))
        except ssl.CertificateError as error:
            raise aiohttp.ClientConnectorCertificateError(req.connection_key, error) from error
        except OSError as error:
            raise aiohttp.ClientConnectorError(req.connection_key, error) from error
