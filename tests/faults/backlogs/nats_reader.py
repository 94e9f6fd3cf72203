"""A worker of the consumer `reader` of the stream `BACKLOG`: `nats_reader NATS_URL`."""

import asyncio
import json
import sys

import nats

from tests.faults.backlogs.records import Recorder

BATCH_MAX = 100
PULL_NS = 100_000_000


async def work(recorder: Recorder, url: str) -> None:
    """Only the server ends a pull. After a timeout of the client, NATS itself would deliver out of order."""
    async with await nats.connect(url) as client:
        inbox = await client.subscribe(client.new_inbox())
        print("reading", file=sys.stderr)
        while not recorder.is_stopping:
            batch = min(BATCH_MAX, recorder.quick_count()) or 1
            pull = json.dumps({"batch": batch, "expires": PULL_NS}).encode()
            await client.publish("$JS.API.CONSUMER.MSG.NEXT.BACKLOG.reader", pull, reply=inbox.subject)
            for _ in range(batch):
                job = await inbox.next_msg(timeout=None)
                if not job.reply:
                    break
                if pause_s := recorder.record(job.data):
                    await asyncio.sleep(pause_s)
                await (job.ack_sync(timeout=None) if batch == 1 else job.ack())


if __name__ == "__main__":
    asyncio.run(work(Recorder(), sys.argv[1]))
