"""Which copies follow a deletion at the source, and which stay. On a real S3 server."""

import asyncio
import shutil

import pytest

from rmb_peer.bridges.configuration.bucket_settings import DeleteLimit
from rmb_peer.bridges.core import standstills
from rmb_peer.bridges.core.object_requests import BYTES, ObjectsQuestion, ObjectsReply
from rmb_peer.bridges.core.sidecars import meta_key
from rmb_peer.bridges.objects import change_feed
from rmb_peer.bridges.objects import publisher as publisher_module
from rmb_peer.bridges.objects import server as server_module
from tests.bridges.objects import test_verifying
from tests.bridges.objects.test_verifying import OBJECTS
from tests.support.objects import NETWORK, becomes
from tests.support.s3 import contents, intercept, rejection, response
from tests.support.waiting import until

pytestmark = test_verifying.pytestmark
server = test_verifying.server
pair = test_verifying.pair


async def sync(a, b, **settings):
    """Run both sides until the subscriber is healthy, and return its objects."""
    async with a.publishing("out") as publisher:
        await until(lambda: publisher.listing(0).is_fresh and not publisher.bucket.without_sidecar(0, 1))
        async with b.following(a, "out", "into", **settings) as follower:
            await until(lambda: follower.is_complete)
    return await contents(b.store, "into")


async def empty(store):
    for key in OBJECTS:
        await store.delete("out", key)


@pytest.mark.release
async def test_the_deletions_of_one_listing_are_announced_together(pair, monkeypatch):
    """A subscriber applies `max-delete` whenever it reaches the end of the log."""
    a, b = pair
    monkeypatch.setattr(publisher_module, "WORKERS", 1)
    await sync(a, b)
    await empty(a.store)
    async with a.publishing("out") as publisher:
        while publisher.bucket.last == len(OBJECTS):
            await asyncio.wait_for(publisher.news.wait(), 30)
        assert publisher.bucket.last == 2 * len(OBJECTS)


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_deleted_first", [False, True])
async def test_the_old_backup_stays_until_the_new_one_has_arrived(pair, is_deleted_first):
    a, b = pair
    a.is_direct = False
    backup = bytes(300_000)
    await sync(a, b)
    async with a.publishing("out") as publisher:
        if is_deleted_first:
            await empty(a.store)
            await until(lambda: not publisher.bucket.living(OBJECTS))
        await a.store.put("out", "backup", backup)
        await empty(a.store)
        await until(lambda: publisher.bucket.totals() == (1, len(backup)))
        async with b.following(a, "out", "into", relay_bytes=len(backup) - 1) as follower:
            await until(lambda: follower.counts["failed"] > 1)
            await a.store.put("out", "later", b"1")
            await until(lambda: follower.counts["copied"] + follower.counts["fetched"])
            assert await contents(b.store, "into") == OBJECTS | {"later": b"1"}
            await until(lambda: "deletions wait" in follower.last_error)
    assert await sync(a, b) == {"backup": backup, "later": b"1"}


@pytest.fixture
def impatient(monkeypatch):
    """Two failures are a standstill, and the publisher responds often."""
    monkeypatch.setattr(standstills, "PATIENCE_S", 0.01)
    monkeypatch.setattr(change_feed, "WAIT_S", 0.1)


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize(
    ("status", "code"), [(503, "XMinioServerNotInitialized"), (403, "ExpiredToken"), pytest.param(403, "", id="proxy")]
)
async def test_the_old_backup_outlasts_an_outage_of_the_target(pair, status, code):
    """Deletions would succeed here, so that one which does not wait is seen."""
    a, b = pair
    await sync(a, b)
    is_down = False

    def fail(sent):
        if is_down and "/into" in sent.url and (sent.method == "PUT" or "list-type" in sent.url):
            return rejection(status, code) if code else response(status)
        return None

    intercept(b.store, fail)
    async with a.publishing("out"), b.following(a, "out", "into") as follower:
        await until(lambda: follower.is_complete)
        is_down = True
        await until(lambda: follower.audit.error)
        await a.store.put("out", "backup", b"new")
        await empty(a.store)
        await until(lambda: follower.counts["failed"] > 2 and "deletions wait" in follower.last_error)
        assert not follower.counts["removed"]
        is_down = False
        await becomes(b.store, "into", {"backup": b"new"})


@pytest.mark.release
@pytest.mark.usefixtures("impatient")
async def test_the_old_backup_outlasts_an_outage_of_the_publisher(pair):
    a, b = pair
    await sync(a, b)
    await a.store.put("out", "backup", b"new")
    await empty(a.store)
    ask = b.ask

    async def leave_before_the_download(twin, command, *more):
        a.is_reachable &= command != BYTES
        return await ask(twin, command, *more)

    b.ask = leave_before_the_download
    async with a.publishing("out") as publisher:
        await until(lambda: publisher.bucket.totals() == (1, 3))
        async with b.following(a, "out", "into") as follower:
            await until(lambda: follower.counts["failed"] > 8 and "deletions wait" in follower.last_error)
    assert await contents(b.store, "into") == OBJECTS


@pytest.mark.ci_rows("1-10")
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize(("count", "size"), [(1, 10), (1, 300_000), (30, 10)])
async def test_a_full_target_gets_room_whatever_its_error_is(pair, count, size):
    """SeaweedFS reports a lack of room as an internal error. Most of a backlog is never tried."""
    a, b = pair
    await sync(a, b)
    backups = {f"backup{number}": bytes([number]) * size for number in range(count)}
    for key, content in backups.items():
        await a.store.put("out", key, content)
    await empty(a.store)
    deleted = []

    def fail(sent):
        if sent.method == "DELETE" and "/into/" in sent.url:
            deleted.append(sent.url)
        is_full = sent.method == "PUT" and "/into/backup" in sent.url and not deleted
        return rejection(400, "InternalError") if is_full else None  # the client would repeat status 500, slowly

    intercept(b.store, fail)
    assert await sync(a, b) == backups


@pytest.mark.release
@pytest.mark.usefixtures("impatient")
async def test_deletions_pass_an_object_without_a_link_but_wait_for_other_downloads(pair):
    a, b = pair
    a.is_direct = False
    await sync(a, b)
    await a.store.put("out", "newest", b"4")
    await sync(a, b)
    may_respond, ask = asyncio.Event(), b.ask

    async def slow(twin, command, *more):
        if command == BYTES:
            await may_respond.wait()
        return await ask(twin, command, *more)

    b.ask = slow
    async with a.publishing("out"), b.following(a, "out", "into", relay_bytes=300_000) as follower:
        await a.store.put("out", "video", bytes(300_001))
        await until(lambda: follower.stuck)
        await a.store.delete("out", "a")
        await until(lambda: follower.counts["removed"])
        assert "too large for relays" in follower.last_error
        await a.store.put("out", "backup", bytes(300_000))
        await a.store.delete("out", "b")
        await until(lambda: "deletions wait" in follower.last_error)
        failed = follower.counts["failed"]
        await until(lambda: follower.counts["failed"] > failed + 1)
        assert "b" in await contents(b.store, "into")
        may_respond.set()
        await becomes(b.store, "into", {"backup": bytes(300_000), "dir/c": b"333", "empty": b"", "newest": b"4"})


@pytest.mark.release
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("name", ["db/{}", "db/{}/dump"])
async def test_the_newest_backup_stays_while_its_successors_lack_a_link(pair, name):
    a, b = pair
    a.is_direct = False
    sunday, monday, tuesday, wednesday = map(name.format, range(4))
    async with a.publishing("out"), b.following(a, "out", "into", relay_bytes=300_000) as follower:
        for key, size in {sunday: 299_999, monday: 300_000, f"{tuesday}.sum": 64}.items():
            await a.store.put("out", key, bytes(size))
            await until(lambda key=key: follower.local.head(key))
        for new, deleted in {tuesday: (monday, sunday), wednesday: (tuesday, "a")}.items():
            await a.store.put("out", new, bytes(300_001))
            for key in deleted:
                await a.store.delete("out", key)
            await until(lambda key=key: not follower.notes.etags_of([key]))
            assert await follower.local.head(monday)
        await until(lambda: "deletions wait" in follower.last_error)
    assert {sunday, monday, tuesday, wednesday} & (await sync(a, b)).keys() == {wednesday}


@pytest.mark.release
@pytest.mark.usefixtures("impatient")
async def test_one_run_follows_a_rename_of_everything_despite_a_percentage(pair):
    a, b = pair
    await sync(a, b)
    renamed = {f"new/{key}": content for key, content in OBJECTS.items()}
    for key, content in renamed.items():
        await a.store.put("out", key, content)
    await empty(a.store)
    assert await sync(a, b, max_delete=DeleteLimit.parse("10%")) == renamed


@pytest.mark.release
async def test_the_marker_of_a_folder_with_objects_is_deleted(pair):
    a, b = pair
    await a.store.put("out", "dir/", b"")
    assert "dir/" in await sync(a, b)
    async with a.publishing("out") as publisher:
        assert not await publisher._check_key("dir/")
    await a.store.delete("out", "dir/")
    assert await sync(a, b) == OBJECTS


async def test_a_page_is_not_the_end_of_a_log_that_grew_while_it_was_read(pair, monkeypatch):
    a, _ = pair
    monkeypatch.setattr(server_module, "CHANGES", 2)
    async with a.publishing("out", poll_s=600) as publisher:
        bucket = publisher.bucket
        await until(lambda: bucket.is_whole)
        changes = bucket.changes
        bucket.changes = lambda *arguments: bucket.note_gone(OBJECTS) or changes(*arguments)
        question = ObjectsQuestion(NETWORK, a.author, "out", bucket.incarnation_ns, bucket.last)
        reply = ObjectsReply.from_bytes(await a.server.changes(2, question.to_bytes()))
    assert question.after + 2 == reply.through < reply.last


@pytest.mark.ci_rows("True-False")
@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("has_sidecar", [False, True])
async def test_a_new_change_log_deletes_no_hidden_object(pair, monkeypatch, has_sidecar, is_deleted):
    """MinIO lists an object `dir` instead of those below `dir/`, and still serves them. SeaweedFS cannot hold both."""
    a, b = pair
    await sync(a, b)
    shutil.rmtree(a.folder)
    pages = a.store.pages
    read_whole = a.store.read_whole
    head = a.store.head
    alias = {"dir": "a"}

    async def hiding(*arguments, **options):
        async for page in pages(*arguments, **options):
            page.pop("dir/c", None)
            yield page | {"dir": page["a"]} if "a" in page else page

    def aliased(request):
        return lambda bucket, key, *more, **options: request(bucket, alias.get(key, key), *more, **options)

    monkeypatch.setattr(a.store, "pages", hiding)
    monkeypatch.setattr(a.store, "read_whole", aliased(read_whole))
    monkeypatch.setattr(a.store, "head", aliased(head))
    if not has_sidecar:
        await a.store.delete("out", meta_key("dir/c"))
    if is_deleted:
        await a.store.delete("out", "dir/c")
    async with a.publishing("out"), b.following(a, "out", "into", exclude=("dir",)) as follower:
        await until(lambda: follower.is_complete)
        assert follower.deletions.confirm() == (is_deleted or not has_sidecar)
        follower.refresh()
        await until(lambda: "may hide" in follower.last_error or (has_sidecar and not is_deleted))
        assert "dir/c" in await contents(b.store, "into")
        if is_deleted:
            await b.store.delete("into", "dir/c")
        else:
            monkeypatch.setattr(a.store, "pages", pages)
            alias.clear()
        await until(lambda: follower.is_complete)
        assert is_deleted or follower.counts["removed"] == 0


@pytest.mark.ci_rows("selection0")
@pytest.mark.parametrize("selection", [{"exclude": ("b", "dir/*", "empty")}, {"keys": ("a",)}])
async def test_copies_outside_the_selection_stay_and_do_not_count_as_deletions(pair, selection):
    a, b = pair
    await sync(a, b)
    await empty(a.store)
    assert set(await sync(a, b, max_delete=DeleteLimit(1), **selection)) == {"b", "dir/c", "empty"}


@pytest.mark.release
async def test_an_excluded_deletion_is_shown_and_applies_within_the_limit_once_it_is_selected(pair):
    a, b = pair
    await sync(a, b)
    await empty(a.store)
    assert await sync(a, b, exclude=("*",)) == OBJECTS
    await b.store.delete("into", "empty")
    async with a.publishing("out"):
        async with b.following(a, "out", "into", exclude=("*",)) as follower:
            await until(lambda: follower.is_complete)
            assert test_verifying.problems(follower) == dict.fromkeys(("a", "b", "dir/c"), "left out")
        async with b.following(a, "out", "into", max_delete=DeleteLimit(2)) as follower:
            await until(lambda: follower.deletions.held == 3)
            assert not follower.counts["removed"]
    assert await sync(a, b) == {}


async def move(store, key, content):
    """Give a copy another ETag, as a tool that uploads in parts does."""
    upload = await store.begin_upload("into", key, ())
    await store.complete("into", key, upload, [await store.upload_part("into", key, upload, 1, content)])


@pytest.mark.ci_rows("database")
@pytest.mark.parametrize("lost", ["sidecars", "database"])
async def test_a_copy_with_a_new_etag_is_recognized_by_its_content(pair, lost):
    a, b = pair
    await sync(a, b)
    for key, content in {"a": b"1", "b": b"22", "dir/c": b"own"}.items():
        await move(b.store, key, content)
        if lost == "sidecars":
            await b.store.delete("into", meta_key(key))
    if lost == "database":
        shutil.rmtree(b.folder)
    await empty(a.store)
    await a.store.put("out", "b", b"newer")
    assert await sync(a, b, overwrite=False) == {"b": b"newer", "dir/c": b"own"}


@pytest.mark.release
async def test_a_kept_copy_with_a_new_etag_stays_kept(pair):
    a, b = pair
    await sync(a, b)
    await move(b.store, "a", OBJECTS["a"])
    await a.store.delete("out", "a")
    await sync(a, b, deletes=False)
    shutil.rmtree(b.folder)
    assert await sync(a, b) == OBJECTS


@pytest.mark.release
async def test_a_deletion_is_dropped_if_the_object_returns_while_it_is_checked(pair):
    a, b = pair
    async with a.publishing("out"), b.following(a, "out", "into") as follower:
        await until(lambda: follower.is_complete)

        async def own_object(one, tags):
            await a.store.put("out", "a", b"back")
            await until(lambda: not follower.notes.is_newest(one))
            return await follower.local.head(one.key, tags=tags)

        follower._ownership.own_object = own_object
        await a.store.delete("out", "a")
        await becomes(b.store, "into", OBJECTS | {"a": b"back"})
        assert not follower.counts["removed"]
