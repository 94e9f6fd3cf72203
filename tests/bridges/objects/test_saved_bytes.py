"""Bytes that need not cross the link: unchanged parts of an object, and what compression saves. On a real S3 server."""

import random
from dataclasses import replace

import pytest
import pytest_asyncio

from rmb_peer.bridges.core import fetch_window, parts
from rmb_peer.bridges.core.object_requests import BytesQuestion
from rmb_peer.bridges.core.parts import GROUP_BYTES
from rmb_peer.bridges.core.sidecars import outboard_key
from rmb_peer.bridges.objects.status import of_follower
from rmb_peer.commands.bridge.buckets import print_buckets
from tests.support.objects import becomes, sides
from tests.support.s3 import contents, s3_server, s3_store
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

OLD = random.Random(1).randbytes((1 << 20) + 5)
NEW = OLD[:500_000] + b"changed" + OLD[500_007:]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def store(tmp_path_factory):
    async with s3_server(tmp_path_factory.mktemp("s3")) as server, s3_store(server) as store:
        yield store


@pytest_asyncio.fixture(loop_scope="module")
async def two(store, tmp_path, request, monkeypatch):
    """Two sides, each with a `bucket`, on a link that counts as slow."""
    monkeypatch.setattr(fetch_window, "link_gains", lambda _: True)
    async with sides([store] * 2, tmp_path) as made:
        for side in made:
            side.bucket = f"b{abs(hash(request.node.name)) % 10**9}-{side.twin}"
            await store.make_bucket(side.bucket)
        yield made


async def crosses(two, follower, content):
    """Publish a version of the object `k`; return the bytes sent for it."""
    a, b = two
    sent, fetched = a.sent_bytes, follower.counts["fetched"]
    await a.store.put(a.bucket, "k", content)
    await until(lambda: follower.counts["fetched"] > fetched and not follower.large)
    assert await contents(b.store, b.bucket) == {"k": content}
    assert list((b.folder / "fetching").iterdir()) == []
    return a.sent_bytes - sent


@pytest.mark.release
async def test_only_what_has_changed_crosses(two, monkeypatch, capsys):
    """In place, appended across the end of a part, in place in a multipart object, and cut off."""
    monkeypatch.setattr(parts, "PART_BYTES", 5 << 20)
    a, b = two
    more = random.Random(2).randbytes(5 << 20)
    async with a.publishing(a.bucket), b.following(a, a.bucket, b.bucket) as follower:
        await crosses(two, follower, OLD)
        for content, changed in ((NEW, 0), (NEW + more, len(more)), (OLD + more, 0), (OLD[:900_000], 0)):
            assert await crosses(two, follower, content) < changed + GROUP_BYTES + 0.006 * len(content)
        status = of_follower("a", follower)
    assert status["reused_bytes"] > 8 << 20
    print_buckets({"published": [], "subscribed": [status]})
    assert "reused" in capsys.readouterr().out


@pytest.mark.release
async def test_a_copy_that_was_altered_or_deleted_is_fetched(store, two):
    """So is one with a missing or wrong hash tree. No source is blamed, and nothing fails."""
    a, b = two
    troubles = [
        lambda: store.put(b.bucket, "k", OLD[:100] + b"altered" + OLD[107:]),
        lambda: store.put(b.bucket, "k", OLD[:-3]),
        lambda: store.put(b.bucket, "k", b""),
        lambda: store.delete(b.bucket, "k"),
        lambda: store.delete(b.bucket, outboard_key("k")),
        lambda: store.put(b.bucket, outboard_key("k"), bytes(4096)),
        lambda: store.put(b.bucket, outboard_key("k"), b"short"),
    ]
    async with a.publishing(a.bucket), b.following(a, a.bucket, b.bucket, repair=False) as follower:
        await crosses(two, follower, OLD)
        for number, trouble in enumerate(troubles):
            await trouble()
            await crosses(two, follower, (NEW, OLD)[number % 2])
        assert not follower.sources.wrong and not follower.counts["failed"]


@pytest.mark.release
async def test_contents_are_compressed_and_noise_after_zeros_floods_no_link(store, two):
    """The pieces that were sized for zeros are rejected by the publisher, and requested again in smaller ones."""
    a, b = two
    wanted = {"image": bytes(8 << 20) + OLD, "small": b"text " * 20_000}
    for key, content in wanted.items():
        await store.put(a.bucket, key, content)
    serve = a.server.contents

    async def within_the_limit(twin, payload):
        answer = await serve(twin, payload)
        assert len(answer) <= (BytesQuestion.from_bytes(payload).zstd_bytes_max or len(answer))
        return answer

    a.server.contents = within_the_limit
    async with a.publishing(a.bucket), b.following(a, a.bucket, b.bucket) as follower:
        await becomes(store, b.bucket, wanted)
        assert a.sent_bytes < 1.1 * len(OLD)
        assert of_follower("a", follower)["saved_bytes"] > 8_000_000
        assert not follower.counts["failed"]


@pytest.mark.ci_rows("older release")
@pytest.mark.parametrize("why", ["older release", "off"])
async def test_nothing_is_compressed_unless_both_sides_agree(two, why):
    """An older release neither sends nor reads the field that requests compression."""
    a, b = two
    serve = a.server.contents
    if why == "off":
        a.server._compression = False
    else:
        a.server.contents = lambda twin, data: serve(
            twin, replace(BytesQuestion.from_bytes(data), zstd_bytes_max=0).to_bytes()
        )
    async with a.publishing(a.bucket), b.following(a, a.bucket, b.bucket) as follower:
        assert await crosses(two, follower, bytes(300_000)) > 300_000
