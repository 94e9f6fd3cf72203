"""The exchanges of `serve --http` that run on a connection, and so need no worker."""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

from aiohttp import ClientResponse

from rmb_peer.connections.admission import Admission
from rmb_peer.connections.connection import Connection, Reset
from rmb_peer.connections.connections import NOT_SUPPORTED, Connections
from rmb_peer.connections.core.frames import End, decode_opening
from rmb_peer.connections.log_line import LogLine
from rmb_peer.http.interim import PendingHead
from rmb_peer.http.messages import (
    OPTIONAL_PROTOCOL,
    PROTOCOL,
    UPGRADE,
    WHOLE_PROTOCOL,
    BadHttpMessage,
    decode_request,
    encode_response,
)
from rmb_peer.http.raw_io import NO_TUNNEL, can_tunnel, read_head, tunnel, write_all
from rmb_peer.http.upstream import Upstream
from rmb_peer.protocol.shares import share_of
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.runtime.logs import get_logger
from rmb_peer.sdk.errors import STOPPED, ServiceError
from rmb_peer.sdk.handling import Request
from rmb_peer.sdk.payloads import Payload

SERVICE_STOPPED = STOPPED, "the service was stopped"

COLLECTED_BYTES_MAX = 32 * 2**20
"""Maximum size of all request bodies that are collected. A further one reaches the server at the link's pace."""

_LOG = get_logger("serve")


class ConnectedExchanges:
    """Accepts connections, and runs the exchange of each in a task.

    Attributes:
        tasks: the running exchanges.
        websockets: the number of them that are a WebSocket.
    """

    def __init__(self, connections: Connections, upstream: Upstream, connections_max: int) -> None:
        self._connections = connections
        self._upstream = upstream
        self._admission = Admission(connections_max)
        self.tasks: TaskSet[asyncio.Task[None]] = TaskSet()
        self.websockets = 0
        self._lines: dict[Connection, LogLine] = {}
        self._collected_bytes = 0

    @property
    def is_preferred(self) -> bool:
        """Whether to use connections also for what fits into messages. With a load limit, workers share it fairly."""
        return self._connections.is_linked and not self._upstream.has_load_limit

    @property
    def prefers_uploads(self) -> bool:
        """Whether that holds for request bodies too. Only a request in a message can be retried."""
        return self.is_preferred and not self._upstream.has_retries

    async def open(self, request: Request) -> Payload:
        """Accept a connection for a whole exchange, or raise `ServiceError`."""
        with self._upstream.errors(request):
            end = await self._connections.check(request, PROTOCOL, also=(OPTIONAL_PROTOCOL, WHOLE_PROTOCOL))
        protocol = decode_opening(request.payload)[1]
        is_whole = protocol == WHOLE_PROTOCOL
        if (protocol == OPTIONAL_PROTOCOL and not self.prefers_uploads) or (is_whole and self._upstream.has_retries):
            raise ServiceError(NOT_SUPPORTED, "with --workers or --retries, serve prefers a request in one message")
        share = share_of(request.twin, request.source_name)
        with self._upstream.errors(request):
            connection, response = self._accept(end, share)
        self._start(connection, request, share, self._exchange(connection, request, is_whole=is_whole))
        return response

    def take_over(self, request: Request, offer: str | None, rest: AsyncGenerator[bytes, None]) -> bool:
        """Send the rest of a response on the connection that its request offers. Return false if that cannot be."""
        if offer is None or not self.is_preferred or (end := self._connections.offered(request, offer)) is None:
            return False
        share = share_of(request.twin, request.source_name)
        try:
            connection, _ = self._accept(end, share)
        except ServiceError:
            return False
        self._start(connection, request, share, self._send_all(connection, request, rest))
        return True

    def _accept(self, end: End, share: int) -> tuple[Connection, Payload]:
        self._admission.enter(share)
        try:
            return self._connections.accept(end, share)
        except ServiceError:
            self._admission.leave(share)
            raise

    def _start(self, connection: Connection, request: Request, share: int, work: Coroutine[None, None, None]) -> None:
        site = request.source_name or request.twin
        self._lines[connection] = LogLine(_LOG, site, request.command, source=request.twin, uid=request.uid)
        self.tasks.keep(asyncio.create_task(self._run(connection, share, asyncio.create_task(work))))

    async def _run(self, connection: Connection, share: int, work: asyncio.Task[None]) -> None:
        """A reset by the caller cancels the work, and a failure of the work resets the connection."""
        tasks = [work, asyncio.create_task(connection.wait_ended())]
        failure: Reset | None = Reset(*SERVICE_STOPPED)
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            for task in tasks:
                if task in done:
                    task.result()
            failure = None
        except ServiceError as error:
            failure = Reset(error.code, error.text)
            connection.close(error.code, error.text)
        except Reset as error:
            failure = error.with_traceback(None)
        finally:
            connection.close()
            self._admission.leave(share)
            self._lines.pop(connection).write(failure)
            await end_tasks(tasks)
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _exchange(self, connection: Connection, request: Request, *, is_whole: bool) -> None:
        service = self._upstream
        line = self._lines[connection]

        async def read() -> bytes:
            data = await connection.read()
            line.received_bytes += len(data)
            return data

        async with AsyncExitStack() as stack:
            stack.enter_context(service.counts.request())
            stack.enter_context(service.errors(request))
            try:
                async with asyncio.timeout(service.timeout_s):
                    message = decode_request(await read_head(read), exact=True)
            except TimeoutError:
                raise BadHttpMessage(f"its first line did not arrive within {service.timeout_s:g} s") from None
            upstream = service.base.upstream_request(replace(message, body=b""), request.twin, request.source_name)
            upload = _Upload(read, message.body, message.length, service.timeout_s)
            has_body = not message.upgrade and message.length != 0
            if message.upgrade:
                if upstream.method != "GET" or message.length:
                    raise BadHttpMessage("a WebSocket must be opened by GET without a body")
                if not can_tunnel():
                    raise ServiceError(NOT_SUPPORTED, NO_TUNNEL)
                upstream = replace(upstream, headers=(*upstream.headers, *UPGRADE), upgrade=True)
            elif is_whole and message.length and self._reserve(message.length, stack):
                upstream = replace(upstream, body=await upload.whole())
                has_body = False
            elif message.length:
                upstream = replace(upstream, headers=(*upstream.headers, ("Content-Length", str(message.length))))
            load = await stack.enter_async_context(AsyncExitStack())
            await load.enter_async_context(service.load(share_of(request.twin, request.source_name)))
            pool = service.pools.session(request.source, upstream, is_streamed=has_body)
            session = await stack.enter_async_context(pool)
            pending: PendingHead[ClientResponse] = PendingHead()

            async def send() -> ClientResponse:
                body = upload.parts() if has_body else None
                on_interim = pending.add if message.late else None
                sent = await service.send(session, upstream, body, on_interim=on_interim)
                return await stack.enter_async_context(sent)

            pending.start(send)
            with service.failures.awaiting_head(is_upload=has_body) as note_status:
                async with aclosing(pending), upload.limit():
                    async for data in pending.interim():
                        await self._write(connection, data)
                    response = await pending.final()
                note_status(response.status)
            head = replace(service.head_of(response, upstream), connections=self.prefers_uploads)
            write_head = partial(self._write, connection, encode_response(head))
            if head.status == 101 and response.connection is not None and response.connection.protocol is not None:
                await load.aclose()
                self.websockets += 1
                try:
                    await tunnel(response.connection.protocol, connection, message.body, write_head, line=line)
                finally:
                    self.websockets -= 1
                return
            await write_head()
            is_timed = not service.may_be_quiet(response)
            while True:
                async with upload.limit(is_timed=is_timed):
                    data = await response.content.readany()
                if not data:
                    break
                await self._write(connection, data)
            connection.write_end()

    def _reserve(self, size: int, stack: AsyncExitStack) -> bool:
        """Reserve the memory for a request body until `stack` is closed. Return false if it does not fit."""

        def release() -> None:
            self._collected_bytes -= size

        if self._collected_bytes + size > COLLECTED_BYTES_MAX:
            return False
        self._collected_bytes += size
        stack.callback(release)
        return True

    async def _send_all(self, connection: Connection, request: Request, parts: AsyncGenerator[bytes, None]) -> None:
        async with aclosing(parts):
            async for data in parts:
                with self._upstream.errors(request):
                    await self._write(connection, data)
        connection.write_end()

    async def _write(self, connection: Connection, data: bytes) -> None:
        timeout_s = self._upstream.timeout_s
        self._lines[connection].sent_bytes += len(data)
        try:
            await write_all(connection, data, timeout_s)
        except TimeoutError:
            text = f"the caller has read nothing of the response for {timeout_s:g} s (--timeout of serve)"
            raise ServiceError(504, text) from None


class _Upload:
    """A request body that arrives on a connection. While it makes progress, the service need not respond."""

    def __init__(
        self, receive: Callable[[], Awaitable[bytes]], first: bytes, length: int | None, timeout_s: float
    ) -> None:
        self._receive = receive
        self._first = first
        self._length = length
        self._timeout_s = timeout_s
        self._limit: asyncio.Timeout | None = None
        self._failure: Exception | None = None
        self._waiting_since_s: float | None = None

    async def parts(self) -> AsyncIterator[bytes]:
        """Yield the body. It ends without an exception only if it is complete."""
        data = self._first
        size = 0
        if not data:
            yield b""  # aiohttp holds the head back until the first part
        try:
            while data or (data := await self._read()):
                size += len(data)
                if self._length is not None and size > self._length:
                    break
                yield data
                data = b""
            if self._length not in (None, size):
                raise BadHttpMessage("the size of the body differs from `length`")
        except (BadHttpMessage, Reset) as error:
            self._failure = error
            self._reschedule(0)
            raise

    async def whole(self) -> bytes:
        """Return the complete body."""
        body = bytearray()
        async with self.limit():
            async for data in self.parts():
                body += data
        return bytes(body)

    @asynccontextmanager
    async def limit(self, *, is_timed: bool = True) -> AsyncIterator[None]:
        """Limit a wait for the service. If the upload has failed, raise that failure."""
        try:
            async with asyncio.timeout(self._timeout_s if is_timed else None) as limit:
                self._limit = limit if is_timed else None
                yield
        except Exception as error:
            if self._failure is not None:
                raise self._failure from None
            if isinstance(error, TimeoutError) and self._waiting_since_s is not None:
                pause_s = time.monotonic() - self._waiting_since_s
                raise ServiceError(
                    504, f"the request body has paused for {pause_s:.0f} s (--timeout of serve)"
                ) from None
            raise
        finally:
            self._limit = None

    async def _read(self) -> bytes:
        self._waiting_since_s = time.monotonic()
        data = await self._receive()
        self._waiting_since_s = None
        self._reschedule(self._timeout_s)
        return data

    def _reschedule(self, delay_s: float) -> None:
        if self._limit is not None:
            with suppress(RuntimeError):  # it has just expired
                self._limit.reschedule(asyncio.get_running_loop().time() + delay_s)
