"""The check of a source bucket's creation date, when the publisher stops."""

import asyncio
from types import SimpleNamespace

import pytest

from rmb_peer.bridges.objects.rebuilds import Rebuilds


async def test_a_stop_is_not_lost_when_the_date_arrives_with_it():
    """A task group cancels its tasks only once, so the publisher would never end."""

    async def created_ms(bucket):
        asyncio.get_running_loop().call_soon(checking.cancel)
        return 1

    async def check_and_go_on():
        await rebuilds.check_date()
        await asyncio.sleep(0)

    rebuilds = Rebuilds(SimpleNamespace(created_ms=created_ms), SimpleNamespace(name="out", created_ms=1), "")
    checking = asyncio.create_task(check_and_go_on())
    with pytest.raises(asyncio.CancelledError):
        await checking
