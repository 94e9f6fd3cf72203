"""What `backup` and `restore --check` advise, and that following the advice helps."""

from itertools import count
from types import SimpleNamespace

import pytest
from redis import Redis

from relay.commands import backup as relay_backup
from rmb_peer.commands import backup as gateway_backup
from rmb_peer.commands import restore as gateway_restore
from rmb_peer.store import backup
from rmb_peer.store.archive import Entry, Header, new_archive

both_programs = pytest.mark.parametrize("main", [relay_backup.main, gateway_backup.main], ids=["relay", "gateway"])
OTHERS = {f"session:{number}": 1 for number in range(8000)}


@pytest.fixture
def redis(store_of_worker):
    with Redis.from_url(store_of_worker) as client:
        client.flushall()
        client.set("rmb:registry:a", 1)  # both programs count it as their own
        yield client


@pytest.fixture
def run(main, redis, store_of_worker, tmp_path, capsys, monkeypatch):
    """Runs `backup` on a clock that advances by a minute whenever it is read."""
    monkeypatch.setattr(backup, "time", SimpleNamespace(monotonic=count(step=60).__next__))

    def run(pause_s, url=store_of_worker):
        code = main([str(tmp_path / "x"), "--redis", url, "--pause-s", str(pause_s)])
        return code, "".join(capsys.readouterr())

    return run


@both_programs
def test_other_programs_keys_are_named_as_the_cause(run, redis, tmp_path):
    redis.mset(OTHERS)
    code, text = run(300)
    assert code == 1 and "other programs" in text and "separate database" in text
    assert "session" not in text and "stop" not in text
    assert not (tmp_path / "x").exists()
    redis.delete(*OTHERS)
    assert run(300)[0] == 0


@both_programs
def test_a_long_pause_for_other_programs_keys_gets_a_warning(run, redis):
    assert "other programs" not in run(3600)[1]
    redis.mset(dict(list(OTHERS.items())[:40]))
    code, text = run(3600)
    assert code == 0 and "warning: 40 keys of other programs" in text


@both_programs
def test_large_own_data_is_not_blamed_on_others(run, redis):
    redis.mset({f"rmb:registry:{number}": bytes(range(256)) for number in range(30)} | {"session": 1})
    code, text = run(300)
    assert code == 1 and "--pause-s" in text and "other programs" not in text and "stop" not in text
    assert run(3600)[0] == 0


@pytest.mark.parametrize("main", [gateway_backup.main])
def test_reply_lists_belong_to_the_gateway(run, redis):
    for number in range(30):
        redis.rpush(f"reply-{number}", "{}")
    code, text = run(300)
    assert code == 1 and "other programs" not in text


@pytest.mark.parametrize("main", [relay_backup.main])
def test_a_listing_that_outlasts_the_pause_is_no_backup(run, redis):
    """Keys may have moved meanwhile, even if every key that it found was copied in time."""
    redis.mset(OTHERS)
    assert run(300)[0] == 1
    assert run(3600)[0] == 0


@both_programs
@pytest.mark.parametrize("denied", ["pause", "unpause"])
def test_the_advised_permissions_are_enough(run, redis, store_of_worker, denied):
    redis.execute_command("ACL", "SETUSER", "few", "reset", "on", ">x", "~*", "+@all", f"-client|{denied}")
    url = store_of_worker.replace("//", "//few:x@")
    try:
        code, text = run(3600, url)
    finally:
        redis.client_unpause()
    assert code == 1 and f"CLIENT {denied.upper()}" in text
    redis.execute_command("ACL", "SETUSER", "few", "-client", *text.split("`")[1].split())
    assert run(3600, url)[0] == 0


@pytest.mark.slow
def test_a_check_skips_a_type_that_only_the_source_has(tmp_path, capsys):
    with new_archive(tmp_path / "x", Header("gateway", 1, "0.9.0", "2026-01-01T00:00:00+00:00", "Redis 8.8.0")) as file:
        file.add(Entry(b"rmb:a", b"\0\0\x0e" + bytes(9), 0))
        file.add(Entry(b"cart", b"\x19\0\x0e" + bytes(9), 0))
    assert gateway_restore.main(["--check", str(tmp_path / "x")]) == 0
    text = capsys.readouterr().out
    assert "1 keys" in text and "lacks: 1" in text and "into Redis 8.8.0" in text
