"""The S3 guide's steps that undo a mass deletion, on a real S3 server."""

import re
from pathlib import Path

from rmb_peer.bridges.configuration.bucket_settings import DeleteLimit
from tests.bridges.objects import test_restoring
from tests.bridges.objects.test_verifying import OBJECTS
from tests.bridges.objects.test_what_is_deleted import empty
from tests.support.objects import becomes
from tests.support.s3 import contents
from tests.support.waiting import until

pytestmark = test_restoring.pytestmark
server = test_restoring.server
pair = test_restoring.pair
command = test_restoring.command

GUIDE = Path(__file__).parents[3] / "docs/guides/s3-bridge.md"


async def copy_to_source(store, bucket):
    """What the guide does with rclone."""
    for key, content in (await contents(store, bucket)).items():
        await store.put("out", key, content)


async def test_the_steps_undo_a_mass_deletion(pair, command):
    a, b = pair
    steps = GUIDE.read_text(encoding="utf-8").partition("### Undo a mass deletion")[2]
    words = re.search(r"`rmb-peer bridge (restore[^`]*)`", steps)[1].split()
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=30, max_delete=DeleteLimit(1)) as follower:
        await until(lambda: follower.is_complete)
        await a.store.delete("out", "a")
        await until(lambda: follower.counts["removed"])
        await empty(a.store)
        await until(lambda: follower.deletions.held == 3)

        await copy_to_source(b.store, "into")
        await b.store.make_bucket("restored")
        assert (await command(*words))[0] == 0
        await copy_to_source(b.store, "restored")
        await becomes(b.store, "into", OBJECTS)
        await until(lambda: follower.is_complete)
