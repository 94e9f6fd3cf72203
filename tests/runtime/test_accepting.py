"""A burst of connections does not keep the event loop from other work."""

import asyncio
import socket
from contextlib import ExitStack

from rmb_peer.runtime.network.accepting import accept


async def test_other_work_runs_between_waiting_connections():
    steps = []
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as sockets:
        listener.setblocking(False)
        for _ in range(3):
            sockets.enter_context(socket.create_connection(listener.getsockname()))
        for _ in range(3):
            asyncio.get_running_loop().call_soon(steps.append, "other")
            accepted, _ = await accept(listener)
            sockets.enter_context(accepted)
            steps.append("accepted")
    assert steps == ["other", "accepted"] * 3
