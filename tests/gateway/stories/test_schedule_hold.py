"""A site opens after the time of its scheduled messages."""

import asyncio
import json
import time
from datetime import UTC, datetime

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.lists.cancel_search import CancelSearch
from tests.gateway.stories.steps import pop, sites
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.slow


async def schedule(lab, text):
    one_way = {"not_before": datetime.fromtimestamp(time.time() + 60, UTC).isoformat()}
    await lab.send("clinic", "remind", json=text, ret=text, keep=3600, one_way=one_way, receipt="delivered")
    await pop(lab, text)
    return (await pop(lab, text))["uid"]


@story
async def test_overdue_messages_wait_for_cancellations_but_not_for_ever(network):
    lab, clinic = await sites(network, "lab", "clinic")
    remove = CancelSearch.remove

    async def remove_slowly(*arguments):
        await asyncio.sleep(6)
        await remove(*arguments)

    CancelSearch.remove = remove_slowly  # a story has its own process
    uid = await schedule(lab, "cancelled")
    await schedule(lab, "kept")
    await clinic.stop()
    await lab.redis.lpush(keys.CANCELLATIONS, json.dumps({"uid": uid}))
    await asyncio.sleep(70)
    hold_s = keys.SCHEDULE_HOLD_S
    keys.SCHEDULE_HOLD_S = keys.SCHEDULE_HOLD_KEPT_S  # so only the read mailbox ends this hold
    await clinic.start()
    assert (await pop(clinic, "msgbus.remind"))["json"] == "kept"
    keys.SCHEDULE_HOLD_S = hold_s

    await schedule(lab, "offline")
    await clinic.stop()
    await network.primary.stop()
    await asyncio.sleep(70)
    await clinic.start()
    assert (await pop(clinic, "msgbus.remind"))["json"] == "offline"
    await eventually(lambda: clinic.redis.exists(keys.SCHEDULE_HOLD), equals=0)
