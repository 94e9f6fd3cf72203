"""The rows whose messages wait in JetStream."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from types import MappingProxyType

import nats
from nats.js import JetStreamContext

from rmb_peer.remaphore.core import subjects, wire
from rmb_peer.remaphore.core.envelopes import MessageDraft, sign
from rmb_peer.remaphore.durable import DurableMessages
from rmb_peer.remaphore.links import Dialer
from tests.faults.backlogs.programs import OFFICE, Programs
from tests.faults.backlogs.records import PAUSE_S
from tests.faults.backlogs.row import Row
from tests.support.remaphore import COMMAND, Nodes
from tests.support.waiting import NEVER_S, PATIENCE_S

BATCH = 1000
SCRIPT = f"""echo "$2" >> records; set -- $2; read -r quick < quick; [ "$2" -lt "$quick" ] || sleep {PAUSE_S}"""
"""The reader of remaphore's signals. It gets the verb and the message, whose second word is its number."""


@asynccontextmanager
async def jetstream(url: str) -> AsyncIterator[JetStreamContext]:
    async with await nats.connect(url, connect_timeout=PATIENCE_S) as client:
        yield client.jetstream(timeout=PATIENCE_S)


async def add_stream(url: str, **config: object) -> None:
    async with jetstream(url) as streams:
        await streams.add_stream(name="BACKLOG", subjects=["backlog"], **config)


async def publish(url: str, texts: list[str]) -> None:
    """Return when the stream has stored all these messages."""
    async with jetstream(url) as streams:
        for first in range(0, len(texts), BATCH):
            acks = [await streams.publish_async("backlog", text.encode()) for text in texts[first : first + BATCH]]
            await asyncio.wait_for(asyncio.gather(*acks), PATIENCE_S)


async def start_worker(programs: Programs, url: str) -> None:
    async with jetstream(url) as streams:
        await streams.add_consumer("BACKLOG", durable_name="reader", ack_wait=NEVER_S)
    await programs.add_reader("nats_reader", url).start()


class BridgedLog(Row):
    """Two NATS servers, two bridges and a relay.

    The reader stops for as long as its server does, because NATS itself repeats a job whose acknowledgement it missed.
    """

    reader_stops_with = "target"
    retention = "limits"
    limits: Mapping[str, object] = MappingProxyType({})

    async def set_up(self) -> None:
        self._source_url = await self.programs.start_nats("source")
        target_url = await self.programs.start_nats("target")
        await add_stream(self._source_url, retention=self.retention)
        await add_stream(target_url, retention=self.retention, **self.limits)
        await self.programs.start_bridges(self._source_url, target_url, is_durable=self.retention == "workqueue")
        await start_worker(self.programs, target_url)

    async def send(self, author: str, texts: list[str]) -> None:
        await publish(self._source_url, texts)


class BridgedQueue(BridgedLog):
    retention = "workqueue"


class LimitedQueue(BridgedQueue):
    limits = MappingProxyType({"max_msgs_per_subject": 100, "discard": "new", "discard_new_per_subject": True})


class Signals(Row):
    """A named receiver runs a script for each durable signal. The test sends as `-s` does, but over one connection."""

    absent = "reader"

    async def set_up(self) -> None:
        url = await self.programs.start_nats("nats")
        self._nodes = Nodes(self.folder, url, (*self.authors, OFFICE), credentials="none", skew_ns=NEVER_S * 10**9)
        words = (
            "-c",
            self._nodes.path(OFFICE),
            "--durable",
            "-v",
            "ping",
            "--name",
            "archive",
            "/bin/sh",
            "-c",
            SCRIPT,
            "script",
        )
        await self.programs.add("reader", "Ready", *COMMAND, *words).start()

    async def send(self, author: str, texts: list[str]) -> None:
        settings = self._nodes.settings(author)
        connection = await asyncio.wait_for(Dialer(settings.servers, settings.credentials).dial(), PATIENCE_S)
        subject = subjects.subject(settings.subject, "")
        try:
            bucket = await DurableMessages.open(connection, settings, 0, sends=True)
            for text in texts:
                draft = MessageDraft(OFFICE.encode(), b"ping", text.encode(), wants_reply=False, uuid=os.urandom(12))
                encoded = sign(settings.identities[0], draft, time.time_ns())
                await bucket.keep(subject, wire.parse(encoded), encoded)
                await connection.publish(subject, encoded)
            await connection.flush()
        finally:
            await connection.close()
