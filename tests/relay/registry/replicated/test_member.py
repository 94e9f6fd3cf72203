"""How a relay's px member stops."""

import asyncio
import gc

import pytest

from relay.registry.replicated.follower import Follower
from relay.registry.replicated.member import RelayMember, member_settings
from rmb_peer.px.node import Node
from rmb_peer.px.storage.writer import Journal
from tests.support.px_members import cluster_files
from tests.support.services import emptied
from tests.support.waiting import until


@pytest.mark.slow
async def test_a_failure_while_the_relay_stops_is_one_line_in_the_log(store_of_worker, monkeypatch, caplog):
    """The member has just found its directory deleted when it is told to stop."""
    leaving = []

    async def leave(node):
        leaving.append(True)
        await node._stop.wait()

    monkeypatch.setattr(Node, "_leave", leave)
    monkeypatch.setattr(Follower, "run", lambda _: asyncio.Event().wait())  # it could notice the deletion first
    with cluster_files() as (config,):
        settings = member_settings(f"px:{config}")
        async with (
            emptied(store_of_worker) as redis,
            asyncio.TaskGroup() as tasks,
            RelayMember(settings, redis, lambda: None).running(tasks),
        ):
            monkeypatch.setattr(Journal, "is_deleted", lambda _: True)
            await until(lambda: leaving)
    gc.collect()
    assert "never retrieved" not in caplog.text
    assert caplog.messages.count("the px member failed while it was stopping") == 1
