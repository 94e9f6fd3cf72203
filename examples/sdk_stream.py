"""A streamed response with the Python SDK: `countdown` yields numbers, and the client prints each as it arrives.

    RMB_REDIS=URL python sdk_stream.py serve
    RMB_REDIS=URL python sdk_stream.py call SITE NUMBER

Ctrl-C in the client cancels the handler.
"""

import asyncio
import sys
from collections.abc import AsyncIterator

from rmb_peer.sdk import Request, RmbSdkError, Service, SyncClient


async def countdown(request: Request) -> AsyncIterator[int]:
    try:
        for number in range(request.json(), 0, -1):
            yield number
            await asyncio.sleep(0.2)
    finally:  # also runs if the caller leaves early
        print(f"the countdown for twin {request.twin} has ended", flush=True)


def serve() -> None:
    service = Service()
    service.add("countdown", countdown, concurrency=8)
    service.run()


def call(site: str, start: str) -> None:
    with SyncClient(wait_for_gateway=True) as client:
        for part in client.stream(int(site) if site.isdigit() else site, "countdown", int(start)):
            print(part.json(), flush=True)


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["serve"]:
                serve()
            case ["call", site, start]:
                call(site, start)
            case _:
                sys.exit("usage: RMB_REDIS=URL python sdk_stream.py serve | call SITE NUMBER")
    except (RmbSdkError, ValueError) as error:
        sys.exit(f"sdk_stream.py: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
