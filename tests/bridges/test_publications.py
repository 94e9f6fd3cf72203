"""The periodic check of a published stream."""

import asyncio

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.messages.publications import PublicationChecks
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.nats import connected, make_stream, nats_server
from tests.support.waiting import until


@pytest.mark.parametrize("max_bytes", [-1, 100_000])
async def test_a_stream_without_a_limit_on_bytes_is_noted(tmp_path, max_bytes):
    publication = Publication("s.>", "S", None)
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "S", "s.>", max_bytes=max_bytes)
        checks = PublicationChecks(connection)
        task = asyncio.create_task(checks.run([publication]))
        try:
            await until(lambda: not checks.error_of(publication))
        finally:
            await end_tasks([task])
    assert checks.is_unlimited(publication) == (max_bytes < 0)
