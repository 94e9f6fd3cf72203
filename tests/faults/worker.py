"""A service with leases that answers with what it was asked, and may die at any time: `worker REDIS_URL`.

If the campaign has connections, the process also runs `serve --tcp` and `forward`.
"""

import asyncio
import os
import secrets
import socket
import sys
import threading
from collections.abc import AsyncIterator

from rmb_peer.sdk import Request, Service
from tests.faults.connection_traffic import VARIABLE
from tests.faults.extension_traffic import OPEN_STREAMS_MAX, SLOW, STREAMED, part_count, part_of
from tests.faults.programs_side import LEASED


async def echo(request: Request) -> bytes:
    return request.payload


async def slow_echo(request: Request) -> bytes:
    await asyncio.sleep(0.3)  # cancellations arrive before, during and after this
    return request.payload


async def parts(request: Request) -> AsyncIterator[bytes]:
    key, run = request.payload.partition(b" ")[0].decode(), secrets.token_hex(4)
    for number in range(part_count(key)):
        yield f"{run} ".encode() + part_of(key, number)
        await asyncio.sleep(0.01)


async def carry_connections(url: str, forward_port: int, server_port: int, twin: int) -> None:
    from rmb_peer.connections.forwarder import Forwarder, Target
    from rmb_peer.connections.tcp_service import TcpService
    from rmb_peer.monitoring.request_counts import RequestCounts
    from rmb_peer.runtime.logs import setup_logging

    setup_logging(False, "json")  # with the reason of each reset
    limits = {"workers": 2, "connections_max": 1000, "lease_s": 5}
    service = TcpService(url, "faults.tcp", ("127.0.0.1", server_port), RequestCounts(), **limits)
    with socket.create_server(("127.0.0.1", forward_port)) as listener:
        await asyncio.gather(service.serve(), Forwarder(url, [listener], Target(twin, "faults.tcp", 10), 1000).run())


if __name__ == "__main__":
    if VARIABLE in os.environ:
        carrying = carry_connections(sys.argv[1], *map(int, os.environ[VARIABLE].split()))
        threading.Thread(target=asyncio.run, args=(carrying,), daemon=True).start()
    service = Service(sys.argv[1], lease_s=5)
    service.add(LEASED, echo, concurrency=4, retries=100)  # kills are frequent here, and say nothing about a request
    service.add(SLOW, slow_echo, concurrency=2, retries=100)
    service.add(STREAMED, parts, concurrency=OPEN_STREAMS_MAX, retries=100)
    service.run()
