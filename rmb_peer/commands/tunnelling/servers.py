"""Builds the server of an entry with the code of its command, and gives all kinds one interface."""

import asyncio
import shutil
from argparse import Namespace
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from rmb_peer.commands import forward, proxy, serve, watch
from rmb_peer.commands.tunnelling.callers import Callers
from rmb_peer.commands.tunnelling.entries import Entry
from rmb_peer.connections.drain import Drain
from rmb_peer.connections.service import ConnectionService
from rmb_peer.folders.archive import trouble_text
from rmb_peer.monitoring.status_page.access import read_token
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.tunnel_tables import FORWARD, SERVE, WATCH
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.sdk.service import Service


class Unavailable(Exception):
    """An entry cannot run now. The text says why."""


@dataclass(frozen=True, slots=True)
class Server:
    """One run of an entry.

    Attributes:
        run: serves until `stop`; may raise `Unavailable`.
        listening: set once it has its port; None if it needs none.
        abort: ends it at once; None if cancelling `run` does that.
        drain: its wait for connections after `stop`; None for a program.
        describe: changes the description of a service.
    """

    run: Callable[[], Coroutine[None, None, None]]
    stop: Callable[[], None]
    metrics: Callable[[], list[str]]
    listening: asyncio.Event | None = None
    abort: Callable[[], None] | None = None
    drain: Drain | None = None
    describe: Callable[[str], None] = lambda _: None


def make_server(entry: Entry, redis_url: str, stack: ExitStack, callers: Callers) -> Server:
    """Build an entry's server. Close `stack` after its run.

    Raises:
        Unavailable: a port, file or program cannot be used.
    """
    arguments = Namespace(**vars(entry.arguments) | {"redis": redis_url})
    if entry.table.kind == SERVE:
        return _service(arguments, entry.program, callers)
    if entry.table.kind == WATCH:
        return _watcher(arguments, stack)
    return _forwarder(arguments, stack) if entry.table.kind == FORWARD else _proxy(arguments)


def program_problem(program: list[str]) -> str:
    """Return why an entry's program cannot be started now; empty if it can, or if there is none."""
    return serve.not_found(program[0]) if program and shutil.which(program[0]) is None else ""


def _service(arguments: Namespace, program: list[str], callers: Callers) -> Server:
    if problem := program_problem(program) or serve.store_problem(arguments):
        raise Unavailable(problem)
    service, metrics = serve.make_service(arguments, program)
    service.reject_with(callers.rejection)
    drain = service.drain if isinstance(service, ConnectionService) else None
    run = partial(_in_thread, service) if program else service.serve
    return Server(run, service.stop, metrics, None, service.abort, drain, partial(service.describe, arguments.command))


async def _in_thread(service: Service) -> None:
    """Serve in asyncio's default loop. uvloop gives a program sockets for pipes, so it could not open /dev/stdin."""
    with ThreadPoolExecutor(1) as thread:
        try:
            await asyncio.wrap_future(thread.submit(asyncio.run, service.serve()))
        except asyncio.CancelledError:
            service.abort()
            raise


def _forwarder(arguments: Namespace, stack: ExitStack) -> Server:
    try:
        listeners = forward.bind(stack, *arguments.listen)
    except OSError as error:
        raise Unavailable(forward.cannot_listen(error)) from None
    server = forward.make_forwarder(arguments, listeners)
    return Server(server.run, server.stop, server.metrics, server.listening, server.abort, server.drain)


def _watcher(arguments: Namespace, stack: ExitStack) -> Server:
    server = watch.WatchServer(arguments)
    stack.callback(server.watcher.close)
    try:
        server.watcher.start()
    except OSError as error:
        raise Unavailable(trouble_text(error)) from None
    return Server(server.run, server.stop, list)


def _proxy(arguments: Namespace) -> Server:
    try:
        server = proxy.make_proxy(arguments, read_token(arguments.token_file))
    except BadRequest as error:
        raise Unavailable(without_wire_prefix(str(error))) from None

    async def run() -> None:
        try:
            await server.run()
        except OSError as error:
            raise Unavailable(proxy.cannot_listen(arguments, error)) from None

    return Server(run, server.stop, server.metrics, server.listening, server.abort, server.drain)
