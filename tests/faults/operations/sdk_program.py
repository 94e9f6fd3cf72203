"""A worker with leases and a sender of durable messages: `sdk_program.py REDIS_URL SITE RECEIVER`.

It prints what it sees, and imports only the SDK, so that the Python of another release can run it.
"""

import asyncio
import secrets
import sys
from contextlib import suppress
from itertools import count

from rmb_peer.sdk import CallError, Client, Request, Service, StoreUnavailable

GAP_S = 0.7


async def handle(request: Request) -> bytes:
    print("handled", request.payload.split()[0].decode(), flush=True)
    return request.payload.split()[0]


async def send(url: str, site: str, receiver: int) -> None:
    run, numbers = secrets.token_hex(3), count()
    while True:
        with suppress(CallError, StoreUnavailable):
            async with Client(url) as client:
                for number in numbers:
                    key = f"{site}-sdk-{run}:{number}"
                    await client.send(receiver, "faults.plain", key.encode(), keep_s=3600, timeout_s=10)
                    print("accepted", key, flush=True)
                    await asyncio.sleep(GAP_S)
        await asyncio.sleep(GAP_S)


async def main(url: str, site: str, receiver: str) -> None:
    service = Service(url, lease_s=10)
    service.add("faults.leased", handle, concurrency=2, retries=100)
    await asyncio.gather(service.serve(), send(url, site, int(receiver)))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
