"""Readers that use the SDK: `sdk_reader service|topic|order REDIS_URL`."""

import asyncio
import sys

from rmb_peer.sdk import Client, Request, RetryLater, Service
from tests.faults.backlogs.records import Recorder


def serve(recorder: Recorder, url: str) -> None:
    """Record each message. One with a tag is first given back, for as many seconds as the tag says."""

    async def handle(request: Request) -> None:
        if request.tag and request.attempt == 1:
            raise RetryLater("the database is down", delay_s=float(request.tag))
        await asyncio.sleep(recorder.record(request.json().encode()))

    service = Service(url)
    service.add("order.new", handle)
    service.run(lambda: print("reading", file=sys.stderr))


async def listen(recorder: Recorder, kind: str, url: str) -> None:
    async with Client(url, wait_for_gateway=True) as client:
        source = client.topic("backlog", subscription="archive") if kind == "topic" else client.order("backlog")
        async with source:
            print("reading", file=sys.stderr)
            async for message in source:
                await asyncio.sleep(recorder.record(message.json().encode()))
                if recorder.is_stopping:
                    break


if __name__ == "__main__":
    if sys.argv[1] == "service":
        serve(Recorder(), sys.argv[2])
    else:
        asyncio.run(listen(Recorder(), *sys.argv[1:]))
