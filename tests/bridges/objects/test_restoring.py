"""`bridge trash` and `restore` on a real S3 server, and what a running bridge does with the restored objects."""

import asyncio
import json
import re
from datetime import UTC, datetime

import pytest

from rmb_peer.bridges.objects import audit, operations, restoring, trash_copies
from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.bridges.s3.store import S3Store
from rmb_peer.commands import bridge
from rmb_peer.commands.bridge import check
from rmb_peer.embedded.seaweed import ACCESS_KEY
from tests.bridges.objects import test_verifying
from tests.bridges.objects.test_verifying import OBJECTS, problems
from tests.support.objects import becomes
from tests.support.s3 import contents
from tests.support.waiting import until

pytestmark = test_verifying.pytestmark
server = test_verifying.server
pair = test_verifying.pair

MARCH = [datetime(2026, 3, day, tzinfo=UTC) for day in (1, 3)]
BETWEEN = "2026-03-02T00:00:00Z"


@pytest.fixture
def command(server, tmp_path, capsys):
    """Runs a subcommand, and returns its exit code and output. Neither the relay nor the publisher's name exists."""
    config = tmp_path / "gateway.toml"
    config.write_text(
        f'relay = "ws://127.0.0.1:1"\n[bridge.s3]\nendpoint = "{server[0].url}"\naccess-key = "{ACCESS_KEY}"\n'
        f'secret-key = "{server[0].secret_key}"\n'
        '[[bridge.subscribe.buckets]]\ntwin = "lisbon"\nbucket = "out"\nlocal-bucket = "into"\ntrash-days = 30\n'
    )

    async def run(*words):
        capsys.readouterr()
        code = await asyncio.to_thread(bridge.main, [*words, "--config", str(config)])
        output = capsys.readouterr()
        return code, json.loads(output.out) if "--json" in words else output.out + output.err

    return run


async def put_in_trash(store, key, content):
    entry = trash_keys.name(key, MARCH[1], MARCH[0])
    await store.put("into", entry, content, (("content-type", "text/csv"),))
    if key_file := trash_keys.key_file(entry):
        await store.put("into", key_file, key.encode())


@pytest.mark.parametrize("small_sidecars", [True, False])
async def test_a_running_bridge_leaves_restored_objects_until_the_source_writes(pair, command, small_sidecars):
    a, b = pair
    async with (
        a.publishing("out"),
        b.following(a, "out", "into", trash_days=30, small_sidecars=small_sidecars) as follower,
    ):
        await until(lambda: follower.is_complete)
        await a.store.delete("out", "dir/c")
        await a.store.put("out", "a", b"encrypted")
        changed = await contents(a.store, "out")
        await becomes(b.store, "into", changed)
        await until(lambda: follower.is_complete)
        _, listed = await command("trash", "--json")
        assert sorted((one["key"], one["bytes"]) for one in listed) == [("a", 1), ("dir/c", 3)]
        at = min(one["removed"] for one in listed)

        code, text = await command("restore", "--at", at, "--dry-run")
        assert (code, "to restore: 2, of which 1" in text) == (0, True)
        assert await contents(b.store, "into") == changed
        code, text = await command("restore", "--at", at)
        assert (code, "If the source has another version" in text) == (0, True)
        assert [one["bytes"] for one in (await command("trash", "--object", "a", "--json"))[1]] == [1, 9]

        for _ in range(3):
            verified_s = follower.audit.verified_s
            await until(lambda: follower.audit.verified_s != verified_s)  # noqa: B023
        assert await contents(b.store, "into") == OBJECTS
        assert (problems(follower), follower.last_error) == ({"a": "restored"}, "")
        assert not follower.notes.kept()

        for key in ("a", "dir/c"):
            await a.store.put("out", key, b"newer")
        await becomes(b.store, "into", await contents(a.store, "out"))
        _, listed = await command("trash", "--json")
        assert sorted(one["bytes"] for one in listed) == [1, 1, 3, 3, 9]


@pytest.mark.release
async def test_a_restore_hides_no_other_difference_and_each_advice_says_what_it_undoes(pair, command, capsys):
    a, b = pair
    for key in "ab":
        await put_in_trash(b.store, key, b"old")
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=3650) as follower:
        await until(lambda: follower.is_complete)
        assert (await command("restore", "--at", BETWEEN))[0] == 0
        await until(lambda: problems(follower), equals={"a": "restored", "b": "restored"})
        check._print([await operations._check(follower.subscription, follower, False) | {"repaired": 0}])
        assert "undoes the restore of 2 objects" in capsys.readouterr().out

        _, headers = await b.store.head("into", "a")
        await b.store.put("into", "a", b"odd", headers)  # an editor keeps the metadata
        await until(lambda: problems(follower), equals={"a": "replaced", "b": "restored"})
        advice = "1 objects were replaced in the local bucket: run `rmb-peer bridge check --repair --bucket into`"
        assert follower.last_error == f"{advice}, which also undoes the restore of 1 objects"
        await b.store.put("into", "b", b"old", headers)  # the mark of another key
        await until(lambda: follower.last_error, equals=advice.replace("1", "2"))


@pytest.mark.parametrize("overwrite", [True, False])
async def test_a_repair_overwrites_a_restored_object_only_with_overwrite(pair, command, overwrite):
    a, b = pair
    await put_in_trash(b.store, "a", b"old")
    async with a.publishing("out"), b.following(a, "out", "into", trash_days=3650, overwrite=overwrite) as follower:
        await until(lambda: follower.is_complete)
        assert (await command("restore", "--at", BETWEEN))[0] == 0
        await follower.comparison.run((audit.MISSING, audit.REPLACED))
        await until(lambda: follower.counts["left out"] if not overwrite else follower.counts["fetched"] > len(OBJECTS))
        assert (await contents(b.store, "into"))["a"] == (OBJECTS["a"] if overwrite else b"old")
        sizes = [one["bytes"] for one in (await command("trash", "--json"))[1]]
        assert sizes == ([3, 1, 3] if overwrite else [3, 1])


@pytest.mark.release
async def test_without_a_time_only_deleted_objects_come_back(pair, command, monkeypatch):
    monkeypatch.setattr(trash_copies, "COPY_BYTES_MAX", 5)
    store = pair[1].store
    long_key = "dir/" + "/".join(["x" * 200] * 5)
    for key in ("dir/a", "dir/ab", "dir/b", long_key, "other"):
        await put_in_trash(store, key, b"old " + key[:6].encode())
    await store.put("into", "dir/b", b"new")

    assert (await command("restore", "--object", "dir/a"))[0] == 0
    assert await contents(store, "into") == {"dir/a": b"old dir/a", "dir/b": b"new"}
    assert ("content-type", "text/csv") in (await store.head("into", "dir/a"))[1]
    assert (await command("restore", "--prefix", "dir/"))[0] == 0
    assert (await contents(store, "into")).keys() == {"dir/a", "dir/ab", "dir/b", long_key}
    code, text = await command("restore", "--object", "dir/b")
    assert (code, "add --at" in text) == (1, True)


@pytest.mark.release
async def test_another_place_gets_the_state_at_a_time_and_loses_nothing(pair, command):
    store = pair[1].store
    for key in "ab":
        await put_in_trash(store, key, b"old")
    await store.put("into", "later", b"new")
    await store.put("out", "march/b", b"theirs")

    for action in ("restore", "keep"):
        code, result = await command("restore", "--at", BETWEEN, "--into", "out/march", "--json")
        assert (code, [one["action"] for one in result["actions"]]) == (3, [action, "failed"])
        assert "versions may be missing" in result["notes"][0]
    assert await contents(store, "out", "march/") == {"march/a": b"old", "march/b": b"theirs"}
    assert await contents(store, "into") == {"later": b"new"}
    code, text = await command("restore", "--at", BETWEEN, "--into", "absent")
    assert (code, "there is no bucket absent" in text) == (1, True)


@pytest.mark.release
async def test_a_second_run_finds_a_copy_that_has_another_etag(pair, command, monkeypatch):
    monkeypatch.setattr(trash_copies, "COPY_BYTES_MAX", 2)
    monkeypatch.setattr(restoring, "_COMPARED_BYTES", 2)
    store = pair[1].store
    for key in "ab":
        await put_in_trash(store, key, b"old")
    await store.put("out", "march/b", b"olD", (("content-type", "text/csv"),))

    for action in ("restore", "keep"):
        _, result = await command("restore", "--at", BETWEEN, "--into", "out/march", "--json")
        assert [one["action"] for one in result["actions"]] == [action, "failed"]
    original, _ = await store.head("into", trash_keys.name("a", MARCH[1], MARCH[0]))
    assert (await store.head("out", "march/a"))[0].etag != original.etag


@pytest.mark.release
async def test_a_change_of_metadata_is_undone(pair, command):
    store = pair[1].store
    await put_in_trash(store, "a", b"same")
    await store.put("into", "a", b"same", (("content-type", "text/html"),))

    for action in ("replace", "keep"):
        _, result = await command("restore", "--at", BETWEEN, "--json")
        assert [one["action"] for one in result["actions"]] == [action]
    assert ("content-type", "text/csv") in (await store.head("into", "a"))[1]


@pytest.mark.release
async def test_the_listed_time_of_a_removal_selects_that_version(pair, command):
    store = pair[1].store
    first, second = (MARCH[1].replace(microsecond=part) for part in (1000, 2000))
    await store.put("into", trash_keys.name("a", first, MARCH[0]), b"first")
    await store.put("into", trash_keys.name("a", second, first), b"second")

    _, text = await command("trash")
    assert (await command("restore", "--object", "a", "--at", re.findall(r"2026-\S+Z", text)[-1]))[0] == 0
    assert await contents(store, "into") == {"a": b"second"}


async def test_a_restore_of_last_versions_names_the_earlier_ones(pair, command):
    store = pair[1].store
    for key in "ab":
        await put_in_trash(store, key, b"old")
    await store.put("into", trash_keys.name("a", datetime.now(UTC), MARCH[1]), b"encrypted")
    _, text = await command("restore", "--prefix", "")
    assert "1 of these objects have earlier versions" in text


@pytest.mark.release
async def test_entries_from_before_a_new_prefix_and_trash_bucket_are_listed_and_erased(pair, command, tmp_path):
    store = pair[1].store
    for key in ("a", "ab", "dir/"):
        await put_in_trash(store, key, b"old")
    folder = trash_keys.places("into", "out")[0].folder
    await store.put("out", trash_keys.name("new/c", MARCH[1], MARCH[0], folder), b"moved")
    config = tmp_path / "gateway.toml"
    config.write_text(config.read_text() + 'prefix = "new/"\ntrash-bucket = "out"\n')

    _, text = await command("trash")
    assert "lets 3 of these entries expire" in text
    assert re.search(r"into +out .* new/c", text)
    assert (await command("restore", "--prefix", ""))[0] == 0
    assert await contents(store, "into") == {"new/c": b"moved"}
    assert (await command("restore", "--object", "a", "--into", "out/old"))[0] == 0
    assert (await command("trash", "--erase"))[0] == 2
    assert "to erase: 2" in (await command("trash", "--erase", "--prefix", "a", "--dry-run"))[1]
    assert (await command("trash", "--erase", "--object", "a"))[0] == 0
    assert {one["key"] for one in (await command("trash", "--json"))[1]} == {"ab", "dir/", "new/c"}
    for prefix in ("", "a", "dir/"):
        assert (await command("trash", "--erase", "--prefix", prefix))[0] == 0
    assert not [
        key for bucket in ("into", "out") async for page in store.pages(bucket, trash_keys.FOLDER) for key in page
    ]
    assert await contents(store, "into") == {"new/c": b"moved"}


@pytest.mark.parametrize("prefix", ["", "sites/"])
async def test_erasing_spares_the_entries_of_another_site(pair, command, tmp_path, prefix):
    for key in ("sites/hub/a", "sites/two/a"):
        await put_in_trash(pair[1].store, key, b"old")
    config = tmp_path / "gateway.toml"
    config.write_text(config.read_text() + 'prefix = "sites/hub/"\n')
    for succeeds in (True, False):
        code, text = await command("trash", "--erase", "--prefix", prefix)
        assert (code == 0, "outside the subscription's `prefix`" in text) == (succeeds, True)
        assert [one["key"] for one in (await command("trash", "--json"))[1]] == ["sites/two/a"]


async def test_trash_days_outside_a_subscription_is_rejected(command, tmp_path):
    config = tmp_path / "gateway.toml"
    config.write_text("trash-days = 30\n" + config.read_text())
    code, text = await command("trash")
    assert (code, "[[bridge.subscribe.buckets]]" in text) == (2, True)


@pytest.mark.release
async def test_an_object_that_is_written_during_the_restore_stays(pair, command, monkeypatch):
    store = pair[1].store
    await put_in_trash(store, "a", b"old")
    await store.put("into", "a", b"new")

    async def keep_and_write(own, *arguments):
        await trash_copies.copy_to_trash(own, *arguments)
        await own.put("into", "a", b"newest")

    monkeypatch.setattr(restoring, "copy_to_trash", keep_and_write)
    code, text = await command("restore", "--at", BETWEEN)
    assert (code, "run the command again" in text) == (3, True)
    assert await contents(store, "into") == {"a": b"newest"}


@pytest.mark.parametrize(
    ("request_name", "report"),
    [("head", "comparing 2 of 3"), ("copy_part", "restoring 1 of 3")],
)
async def test_ctrl_c_says_how_far_it_got_and_leaves_no_upload(
    pair, command, monkeypatch, capsys, request_name, report
):
    monkeypatch.setattr(trash_copies, "COPY_BYTES_MAX", 2)
    store = pair[1].store
    await store.put("out", "march/a", b"old", (("content-type", "text/csv"),))
    for key in "abc":
        await put_in_trash(store, key, b"old")
    words = "restore", "--at", BETWEEN, "--into", "out/march"
    waiting = []

    async def interrupt(*_, **__):
        """Once every unfinished object waits, cancel the main task, as `asyncio.run` does at Ctrl-C."""
        waiting.append(asyncio.current_task())
        if request_name == "head" or len(waiting) == 2:
            (main,) = (task for task in asyncio.all_tasks() if task.get_coro().__name__ == "_run")
            main.cancel()
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(S3Store, request_name, interrupt)
        with pytest.raises(asyncio.CancelledError):
            await command(*words)
    assert f"interrupted after {report} objects: run the same command again to continue" in capsys.readouterr().err
    assert not [upload for key in "bc" for upload in await store.uploads("out", f"march/{key}")]
    assert (await command(*words))[0] == 0
    assert await contents(store, "out", "march/") == {f"march/{key}": b"old" for key in "abc"}


@pytest.mark.release
@pytest.mark.parametrize(
    ("words", "error"),
    [
        ([], "--object, --prefix or --at"),
        (["--at", "2026-03-01"], "a time and zone"),
        (["--at", BETWEEN, "--object", ""], "the key is empty"),
        (["--object", "a", "--object", "b"], "--object: give it only once"),
        (["--prefix", "", "--prefix", "b/"], "--prefix: give it only once"),
        (["--at", BETWEEN, "--source", "lisbon"], "with --prefix"),
        (["--at", BETWEEN, "--stream", "reports"], "with --prefix"),
        (["--at", BETWEEN, "--subject", "reports"], "with --prefix"),
        (["--at", BETWEEN, "--sequence", "1"], "with --prefix"),
        (["--at", BETWEEN, "--to", "restored"], "a place with --into"),
        (["--at", BETWEEN, "--into", "s3://restored"], "not a bucket name"),
        (["--prefix", "", "--into", "into/.rhio"], "belong to bridges"),
    ],
)
async def test_wrong_flags_are_rejected(words, error, capsys):
    with pytest.raises(SystemExit, match="2"):
        bridge.main(["restore", *words, "--config", "gateway.toml"])
    assert error in capsys.readouterr().err
