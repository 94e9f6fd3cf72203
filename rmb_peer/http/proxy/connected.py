"""The proxy's side of exchanges that run on a connection: uploads, downloads and WebSocket."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress

from rmb_peer.connections.connection import LOCAL_RESET, Connection, Reset
from rmb_peer.connections.connections import NOT_SUPPORTED, Connections, NoGateway
from rmb_peer.connections.core.limits import SILENCE_S
from rmb_peer.connections.log_line import LogLine
from rmb_peer.http.messages import OPTIONAL_PROTOCOL, PROTOCOL, WHOLE_PROTOCOL
from rmb_peer.http.proxy.errors import ProxyError, failed_call, failed_connection, redis_failed
from rmb_peer.http.proxy.limits import Limits
from rmb_peer.http.proxy.routes import Route
from rmb_peer.http.raw_io import write_all
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.lru import Lru
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import BAD_REQUEST, CallError, RemoteError, StoreUnavailable

SERVICES_MAX = 4096
"""Number of services for which the proxy remembers whether they accept connections."""

LINGER_S = 10.0
"""Seconds for which a finished exchange waits for its last acknowledgement, so that it is not counted as reset."""


class Unsupported(Exception):
    """The service or a gateway has no connections. The request was not sent."""


class Unavailable(Unsupported):
    """The own gateway has no connections at this moment, which says nothing about the service."""


class ServiceConnections:
    """The proxy's connections to services.

    Attributes:
        count: the number of exchanges that run on a connection.
        uploading: for each site, the body bytes of its running requests.
        interruption: the code and reason that are logged for a cancelled exchange.
    """

    def __init__(self, redis_url: str, limits: Limits) -> None:
        self.connections = Connections(redis_url, waits=limits.waits)
        self.count = 0
        self.uploading: Counter[int | str] = Counter()
        self.interruption = LOCAL_RESET, "the client has ended the connection"
        self._limits = limits
        self._supporting: Lru[tuple[int | str, str], dict[str, bool]] = Lru(SERVICES_MAX)
        self._lingering: TaskSet[asyncio.Task[None]] = TaskSet()

    def is_supported(self, route: Route) -> bool:
        """Return whether the service's last response has announced connections."""
        return self._announced(route, OPTIONAL_PROTOCOL) is True

    def _announced(self, route: Route, protocol: str) -> bool | None:
        """Return whether the service accepts one of the optional protocols, or `None` before its first response."""
        return (self._supporting.get((route.site, route.command)) or {}).get(protocol)

    def note(self, route: Route, is_supported: bool, collects: bool = False) -> None:
        """Remember what a response has announced."""
        self._supporting.put((route.site, route.command), {OPTIONAL_PROTOCOL: is_supported, WHOLE_PROTOCOL: collects})

    @contextmanager
    def counted(self) -> Iterator[None]:
        """Count an exchange on a connection."""
        self.count += 1
        try:
            yield
        finally:
            self.count -= 1

    @contextmanager
    def upload(self, route: Route, size: int) -> Iterator[None]:
        """Count the body of a running request."""
        self.uploading[route.site] += size
        try:
            yield
        finally:
            self.uploading -= Counter({route.site: size})

    async def open_optional(self, client: Client, route: Route, protocol: str = OPTIONAL_PROTOCOL) -> Connection | None:
        """Open a connection for a request that also fits into a message, if the service wants one and has room.

        Raises:
            ProxyError: the service has not responded.
        """
        if self._announced(route, protocol) is False:
            return None
        try:
            return await self.open(client, route, protocol=protocol)
        except Unsupported:
            return None
        except ProxyError as error:
            if error.status == 504:
                raise
            return None

    async def open(self, client: Client, route: Route, *, protocol: str = PROTOCOL) -> Connection:
        """Open a connection for a whole exchange.

        Raises:
            Unsupported, ProxyError: it cannot be opened.
        """
        if self.count >= self._limits.connections:
            raise ProxyError(429, f"{self.count} connections are open. Try again later, or raise --connections-max.")
        try:
            with self.counted():
                return await self.connections.open(client, route.site, route.command, protocol, self._limits.timeout_s)
        except StoreUnavailable as error:
            raise redis_failed(error, not_sent=True) from None
        except NoGateway as error:
            raise Unavailable(str(error)) from None
        except (CallError, Reset) as error:
            if isinstance(error, CallError) and not (
                isinstance(error, RemoteError) and error.code in (BAD_REQUEST, NOT_SUPPORTED)
            ):
                raise failed_call(error, self._limits.timeout_s, not_sent=True) from None
            self.note(route, False)
            if error.code == BAD_REQUEST:
                raise Unsupported("the service accepts no HTTP connections: upgrade `rmb-peer serve --http`") from None
            raise Unsupported(without_wire_prefix(str(error))) from None

    def close_later(self, connection: Connection) -> None:
        """Close a connection once the end of both directions is acknowledged."""

        async def linger() -> None:
            with suppress(Reset, TimeoutError):
                async with asyncio.timeout(LINGER_S):
                    await connection.wait_ended()

        self._lingering.keep(asyncio.create_task(linger())).add_done_callback(lambda _: connection.close())

    async def aclose(self) -> None:
        """Close the connections of finished exchanges."""
        await end_tasks(self._lingering)


class Transfer:
    """One exchange on a connection. The request is sent while the response is read, which may therefore come early.

    Attributes:
        timeout_s: limit for each wait for the response, once the service has stopped reading the request.
        unread: bytes of the response that `read` returns first.
        line: the connection's log line, which `aclose` writes.
        failure: the reason in that line if the exchange has failed.
    """

    def __init__(self, owner: ServiceConnections, connection: Connection, timeout_s: float, line: LogLine) -> None:
        self.line = line
        self.failure: Reset | None = None
        self.connection = connection
        self.timeout_s: float | None = timeout_s
        self.unread = b""
        self._owner = owner
        self._write_timeout_s = timeout_s
        self._sending: asyncio.Task[None] | None = None
        self._failure: ProxyError | None = None
        self._is_sent = self._is_received = False

    def end_request(self) -> None:
        """Tell the service that the request is complete."""
        self.connection.write_end()
        self._is_sent = True

    def end_response(self) -> None:
        """Note that the response is complete without a further `read`."""
        self._is_received = True

    def start_request(self, parts: AsyncIterator[bytes]) -> None:
        """Send a request in the background. If `parts` raises `ProxyError`, so does `read`."""
        self._sending = asyncio.create_task(self._send(parts))

    async def write(self, data: bytes) -> None:
        """Send bytes, or raise `ProxyError`."""
        self.line.sent_bytes += len(data)
        try:
            await self.connection.write(data)
        except Reset as error:
            raise failed_connection(error.code, str(error)) from None

    async def read(self) -> bytes:
        """Return the next bytes of the response, or none at its end. Raise `ProxyError` for every failure."""
        if data := self.unread:
            self.unread = b""
            return data
        while True:
            is_timed = self._sending is None or self._sending.done()
            progress = self.connection.progress
            try:
                async with asyncio.timeout(self.timeout_s):
                    data = await self.connection.read()
            except Reset as error:
                raise self._failure or failed_connection(error.code, str(error)) from None
            except TimeoutError:
                is_reading = self._sending is not None and self.connection.progress > progress
                if is_timed and not is_reading:
                    raise failed_connection(504, f"the service sent nothing for {self.timeout_s:g} s") from None
            else:
                self.line.received_bytes += len(data)
                self._is_received = not data
                return data

    async def aclose(self) -> None:
        """End the exchange. The service gets a reset unless both directions are complete."""
        self.line.write(self.failure or (None if self._is_received else Reset(*self._owner.interruption)))
        if self._is_sent and self._is_received:
            self._owner.close_later(self.connection)
        else:
            self.connection.close()
        if self._sending is not None:
            await end_tasks([self._sending])

    async def _send(self, parts: AsyncIterator[bytes]) -> None:
        connection = self.connection
        timeout_s = self._write_timeout_s
        try:
            async for data in parts:
                self.line.sent_bytes += len(data)
                await write_all(connection, data, timeout_s)
            self.end_request()
            await connection.drain(SILENCE_S)
        except Reset:
            return  # `read` reports it
        except TimeoutError:
            self._failure = failed_connection(504, f"the service accepted nothing of the body for {timeout_s:g} s")
        except ProxyError as error:
            self._failure = error
        if self._failure is not None:
            connection.close()
