"""The periodic check of a published stream."""

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.messages.publications import PublicationChecks
from rmb_peer.bridges.nats.login import NatsLogin
from tests.support.nats import connected, make_stream, nats_server


@pytest.mark.parametrize(
    ("has_nats_lease", "config", "is_error"),
    [(True, {}, True), (True, {"max_bytes": 100_000}, False), (True, {"storage": "memory"}, False), (False, {}, False)],
)
async def test_a_queue_that_can_crowd_out_the_lease_is_an_error(tmp_path, has_nats_lease, config, is_error):
    publication = Publication("s.>", "S", frozenset({2}), durable=True)
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "S", "s.>", retention="workqueue", discard="new", **config)
        errors = await PublicationChecks(connection, has_nats_lease=has_nats_lease)._check([publication])
    assert ["--max-bytes" in error for error in errors.values()] == [True] * is_error
