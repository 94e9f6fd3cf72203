"""`serve --tcp` at one site and `forward` at another, in this process."""

import asyncio
import socket

import pytest

from rmb_peer.connections.forwarder import Forwarder, Target
from rmb_peer.connections.tcp_service import TcpService
from rmb_peer.monitoring.request_counts import RequestCounts
from tests.integration.combinations.machines import serve
from tests.support.waiting import PATIENCE_S


class Tunnel:
    """From one site to a TCP server at another, until `stack` ends. An end of a connection is a reader and a writer."""

    def __init__(self, stack, caller, callee):
        self._stack, self._caller, self._callee = stack, caller, callee
        self._accepted = asyncio.Queue()

    async def open(self):
        """Start the programs, and leave a connection open that has carried bytes both ways."""
        server = await asyncio.start_server(lambda *end: self._accepted.put_nowait(self._keep(end)), "127.0.0.1", 0)
        self._stack.callback(server.close)
        address, limits = server.sockets[0].getsockname(), {"workers": 1, "connections_max": 8, "lease_s": PATIENCE_S}
        serve(self._stack, TcpService(self._callee.redis_url, "tcp", address, RequestCounts(), **limits))
        self._ends = await self._connect(PATIENCE_S), await asyncio.wait_for(self._accepted.get(), PATIENCE_S)
        for (_, writer), (reader, _) in (self._ends, self._ends[::-1]):
            writer.write(b"hello")
            assert await asyncio.wait_for(reader.readexactly(5), PATIENCE_S) == b"hello"
        return self

    async def is_cut(self, timeout_s):
        """Both ends of the open connection are reset, and so is a new client, which does not reach the server."""
        for _, writer in self._ends:
            writer.write(b"late")
        for reader, _ in (*self._ends, await self._connect(timeout_s)):
            with pytest.raises((ConnectionResetError, BrokenPipeError)):
                pytest.fail(f"got {await asyncio.wait_for(reader.read(1), PATIENCE_S)} instead of a reset")
        assert self._accepted.empty()

    async def _connect(self, timeout_s):
        listener = self._stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        forwarder = Forwarder(self._caller.redis_url, [listener], Target(self._callee.known_as, "tcp", timeout_s), 8)
        self._stack.push_async_callback(asyncio.wait_for, asyncio.create_task(forwarder.run()), PATIENCE_S)
        self._stack.callback(forwarder.stop)
        return self._keep(await asyncio.open_connection(*listener.getsockname()))

    def _keep(self, end):
        self._stack.callback(end[1].transport.abort)
        return end
