"""A pipelined Redis client that connects lazily and reconnects after a failure. It never retries a command.

Commands in flight when a connection closes fail with `exceptions.ConnectionError`; they may have taken effect.
"""

import asyncio
import socket
import weakref
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.store import demotion, exceptions
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.connection import ANSWER_S_MAX, Packed, StoreConnection, pack
from rmb_peer.store.errors import name_script_calls
from rmb_peer.store.script import Script, with_source

CLOSED = "the client was closed"

NEXT_ADDRESS_S = 0.25
"""Seconds after which the next address of a host name is tried as well (RFC 8305, section 5)."""


class StoreClient:
    """A Redis client that multiplexes any number of callers on one connection, keeping each caller's command order.

    Attributes:
        address: the server's address, for new connections.
    """

    def __init__(self, address: StoreAddress, *, answer_s_max: float = ANSWER_S_MAX, skips_large: bool = False) -> None:
        """Create the client. It connects on first use.

        Args:
            address: the server's address.
            answer_s_max: the reply timeout, as in `StoreConnection`.
            skips_large: as in `StoreConnection`.
        """
        self.address = address
        self._answer_s_max = answer_s_max
        self._skips_large = skips_large
        self._connection: StoreConnection | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._closed = False
        self._draining: TaskSet[asyncio.Task[None]] = TaskSet()

    @property
    def peers(self) -> set[str]:
        """The server's IP address, while a TCP connection is open."""
        return set() if self._connection is None else self._connection.peers

    async def call(self, command: Command, large: bool = False) -> Any:
        """Send a command and return its reply: bytes, an integer, `None` or a list of these.

        Args:
            command: the command name and arguments.
            large: avoid copying large arguments; see `pack`.

        Raises:
            exceptions.RedisError: an error reply, as the matching redis-py class; `ConnectionError` or `TimeoutError`
            if there is no reply.
        """
        connection = self._connection
        if connection is None or not connection.ready:
            connection = await self._ready()
        return await connection.send(pack(command, large))

    async def connect(self) -> StoreConnection:
        """Connect unless connected, for callers that must know whether a failed command was ever sent.

        Return the connection, for commands that are valid only on the same one as an earlier command.

        Raises:
            exceptions.RedisError: as in `call`.
        """
        return await self._ready()

    def run(self, script: Script, arguments: Command, large: bool = False) -> Coroutine[Any, Any, Any]:
        """Run a Lua script, loading it first if the server has not cached it.

        Args:
            script: the script.
            arguments: the ARGV values that follow the script's constant settings.
            large: avoid copying large arguments; see `pack`.

        Raises:
            exceptions.RedisError: as in `call`.
        """
        return self.run_packed(script.packed(arguments, large), script.load)

    async def run_packed(self, packed: Packed, load: Command) -> Any:
        """Send an encoded EVALSHA command. On NOSCRIPT, load the script and send it again.

        Args:
            packed: the encoded command that runs the script.
            load: the command that loads the script.

        Raises:
            exceptions.RedisError: as in `call`.
        """
        connection = self._connection
        if connection is None or not connection.ready:
            connection = await self._ready()
        try:
            try:
                return await connection.send(packed)
            except exceptions.NoScriptError:
                return await self._load_and_run(packed, load)
        except exceptions.ResponseError as error:
            name_script_calls(error, load[-1])
            raise

    async def _load_and_run(self, packed: Packed, load: Command) -> Any:
        await self.call(load)
        try:
            return await (await self._ready()).send(packed)
        except exceptions.NoScriptError:  # flushed again
            return await (await self._ready()).send(with_source(packed, load))

    async def call_many(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands as one contiguous pipeline and return all replies.

        Raises:
            exceptions.RedisError: the first error, as in `call`.
        """
        replies = await self.call_each(commands)
        for reply in replies:
            if isinstance(reply, Exception):
                raise reply
        return replies

    async def call_each(self, commands: Sequence[Command]) -> list[Any]:
        """Encode commands, and send them as `answers_of` does."""
        return await self.answers_of([pack(command) for command in commands])

    async def answers_of(self, commands: Sequence[Packed]) -> list[Any]:
        """Send encoded commands as one contiguous pipeline and return all replies, including error replies.

        Raises:
            exceptions.RedisError: the connection failed or timed out.
        """
        connection = self._connection
        if connection is None or not connection.ready:
            connection = await self._ready()
        return await connection.send_many(commands)

    def begin(self, commands: Sequence[Packed]) -> asyncio.Future[list[Any]]:
        """Send encoded commands as one pipeline, and return a future for all replies, including error replies.

        When already connected, this writes to the connection without creating a task.
        """
        connection = self._connection
        if connection is not None and connection.ready:
            return connection.send_many(commands)
        return asyncio.ensure_future(self.answers_of(commands))

    def leave(self) -> None:
        """Switch to a new connection for the next command, because the Redis server has become a replica.

        The current connection closes once its pending replies have arrived.
        """
        left, self._connection = self._connection, None
        if left is not None and not left.lost:
            self._draining.keep(asyncio.create_task(_drain_and_close(left)))

    async def close(self) -> None:
        """Close the client permanently. Pending commands and all later calls fail."""
        self._closed = True
        await end_tasks(self._draining)
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.gather(self._connecting, return_exceptions=True)
        if self._connection is not None:
            await self._connection.close()

    async def _ready(self) -> StoreConnection:
        """Return a Redis connection that can accept commands, connecting first if needed.

        The caller must send its command before its next `await`, or the connection may be full or closed by then.
        """
        while True:
            if self._closed:
                raise exceptions.ConnectionError(CLOSED)
            connection = self._connection
            if connection is not None and connection.ready:
                return connection
            if connection is not None and not connection.lost:
                await connection.room()
                continue
            if self._connecting is None:
                # A shared task, so that cancelling one waiter does not abort the attempt for the others.
                self._connecting = asyncio.create_task(self._connect())
                self._connecting.add_done_callback(_retrieve_exception)
            connecting = self._connecting
            await asyncio.wait((connecting,))
            if connecting.cancelled():  # by `close`; the caller was not cancelled
                raise exceptions.ConnectionError(CLOSED)
            connecting.result()

    async def _connect(self) -> None:
        # Set both before the task completes. Awaiting a finished task does not yield to the event loop, so a caller
        # that still saw it would spin forever.
        try:
            self._connection = await self._connected()
        finally:
            self._connecting = None

    async def _connected(self) -> StoreConnection:
        address = self.address
        watch = None
        if address.primary is not None or address.replicas:  # these modules import redis-py
            from rmb_peer.store.confirmed_connection import ConfirmedConnection
            from rmb_peer.store.watch import check_role, watch_of

            watch = watch_of(address.primary)
        kind = ConfirmedConnection if address.replicas else StoreConnection
        connection = kind(self._answer_s_max, partial(demotion.leave, address.name))
        connection.skips_large = self._skips_large
        demotion.connected(self, address.name)
        place = None if watch is None else await watch.resolve()
        if place is not None:
            address = replace(address, host=place[0], port=place[1], hello=(*address.hello, ("HELLO",)), primary=None)
        try:
            async with asyncio.timeout(address.connect_s_max):
                transport = await _open(connection, address)
                if address.host is not None:
                    connected = transport.get_extra_info("socket")
                    for level, option, value in address.keep_alive:
                        connected.setsockopt(level, option, value)
                    if watch is not None:
                        watch.add_transport(transport, place)
            if address.hello:
                replies = await connection.send_many([pack(command) for command in address.hello])
                for reply in replies:
                    if isinstance(reply, Exception):
                        raise reply
                if place is not None:
                    check_role(replies[-1], place)
            if address.replicas and isinstance(connection, ConfirmedConnection):
                await connection.require(self.address, place)
        except TimeoutError:
            await connection.close()
            raise exceptions.TimeoutError("Timeout connecting to server") from None
        except OSError as error:
            await connection.close()
            raise exceptions.ConnectionError(_connect_error_message(address, error)) from None
        except BaseException:
            await connection.close()
            raise
        return connection


def close_with(owner: object, clients: Iterable[StoreClient]) -> None:
    """Close the connections of `clients` when `owner` is garbage-collected. The event loop would keep them forever."""
    weakref.finalize(owner, _close_soon, clients).atexit = False


def _close_soon(clients: Iterable[StoreClient]) -> None:
    for client in clients:
        if client._connection is not None and not client._connection.lost:
            client._connection.close_soon()


async def _open(connection: StoreConnection, address: StoreAddress) -> asyncio.Transport:
    loop = asyncio.get_running_loop()
    try:
        if address.host is None:
            transport, _ = await loop.create_unix_connection(lambda: connection, address.path)
        elif ":" not in address.host and not address.host.replace(".", "").isdigit():  # a name, not an IP address
            connected = await _dial(address.host, address.port)
            name = address.host if address.tls else None
            transport, _ = await loop.create_connection(
                lambda: connection, sock=connected, ssl=address.tls, server_hostname=name
            )
        else:
            transport, _ = await loop.create_connection(lambda: connection, address.host, address.port, ssl=address.tls)
    except asyncio.CancelledError:
        connection.connection_lost(None)  # uvloop closes the transport without this call, which `close` waits for
        raise
    return transport


async def _dial(host: str, port: int) -> socket.socket:
    """Connect to the address of `host` that answers first. asyncio would spend the whole timeout on a dead one."""
    from aiohappyeyeballs import start_connection

    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return await start_connection(found, happy_eyeballs_delay=NEXT_ADDRESS_S)


async def _drain_and_close(connection: StoreConnection) -> None:
    """Close a connection after all its pending replies have arrived."""
    try:
        await connection.send(pack(("PING",)))
    except exceptions.RedisError:
        pass
    finally:
        await connection.close()


def _retrieve_exception(task: asyncio.Task[None]) -> None:
    """Retrieve a task's exception, so that asyncio does not log it if all waiters were cancelled."""
    if not task.cancelled():
        task.exception()


def _connect_error_message(address: StoreAddress, error: OSError) -> str:
    """Format a connection error in the same way as redis-py."""
    match error.args:
        case ():
            return f"Error connecting to {address.name}."
        case (what,):
            return f"Error {what} connecting to {address.name}."
        case (number, text, *_):
            return f"Error {number} connecting to {address.name}. {text}."
    raise AssertionError("a tuple has none, one or several members")
