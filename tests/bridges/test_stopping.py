"""A subscription that is stopped in the middle of a batch."""

import asyncio

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.nats.target import Target
from tests.support.bridges import sides
from tests.support.nats import make_stream
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow

JOBS = 5


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("is_confirmed", [True, False])
async def test_a_stop_sends_no_further_job_and_reports_an_unconfirmed_one(tmp_path, monkeypatch, caplog, is_confirmed):
    on_ack = Target._on_ack
    stopped = asyncio.Event()

    def stop_at_first_job(target, ack):
        if not stopped.is_set():
            follower._tasks["JOBS"].cancel()
        if is_confirmed:
            on_ack(target, ack)
        stopped.set()

    async with sides(tmp_path) as (there, here):
        await make_stream(there.connection, "JOBS", "jobs.>")
        await make_stream(here.connection, "JOBS", "jobs.>", retention="workqueue")
        for number in range(JOBS):  # each new subject waits for its confirmation
            await there.say(f"jobs.{number}")
        await there.until_stored("JOBS", JOBS)
        there.publish(Publication("jobs.>", "JOBS", frozenset({here.twin})))
        with monkeypatch.context() as patch:
            patch.setattr(Target, "_on_ack", stop_at_first_job)
            patch.setattr(subscriber, "STORE_GRACE_S", PATIENCE_S if is_confirmed else 0)
            async with here.following(there, "jobs.>") as follower:
                await asyncio.wait_for(stopped.wait(), PATIENCE_S)
        assert (await here.connection.api("STREAM.INFO.JOBS"))["state"]["messages"] == 1
        assert follower.copies["JOBS"].confirmed == int(is_confirmed)
        assert ("messages may be repeated" in caplog.text) != is_confirmed
        async with here.following(there, "jobs.>"):
            await here.until_stored("JOBS", JOBS)
