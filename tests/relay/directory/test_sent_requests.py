"""The requests that a relay remembers for each partner, in a real Redis."""

import asyncio
import time

from relay.directory import sent_requests
from relay.directory.sent_requests import SentRequests
from relay.store import keys
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.services import emptied
from tests.support.waiting import until

CALLER = 7


async def test_an_error_that_comes_before_the_write_does_not_stop_the_writing(store_of_worker, monkeypatch):
    monkeypatch.setattr(sent_requests, "WRITE_S", 0)
    request, error = Envelope(uid="one", timestamp=int(time.time()), expiration=3600), Envelope(uid="one")
    request.source.twin = error.destination.twin = CALLER
    async with emptied(store_of_worker) as redis:
        sent = SentRequests(redis)
        sent.note(b"quick", request)
        sent.note(b"slow", request)
        assert await sent.take(b"quick", error, others=False)
        writing = asyncio.create_task(sent.run())

        async def has_written():
            return writing.done() or await redis.exists(keys.partner_requests_key(b"slow"))

        await until(has_written)
        assert not writing.done(), writing.exception()
        await end_tasks([writing])
        assert [await sent.take(partner, error, others=False) for partner in (b"quick", b"slow")] == [False, True]
