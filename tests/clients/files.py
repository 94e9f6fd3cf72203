"""Behaviours of a durable message with a file: with gateways, with a test as the gateway, and with the fake."""

import json
import threading
from pathlib import Path

import pytest

from rmb_peer.queues import keys
from tests.clients.calling import failure, rejection, time_in
from tests.clients.moving import send_keyed
from tests.clients.own_redis import own_redis
from tests.support.waiting import until


def _file(bench, text):
    path = bench.new_path()
    path.write_text(text)
    return str(path)


async def handler_gets_a_copy_of_the_file(bench):
    async def send(name, **fields):
        assert "uid" in await bench.ask("send", command="work", json={"id": name, "do": "file"}, **fields)

    await bench.serve()
    original = _file(bench, "content")
    await send("with", file=original)
    await send("without")
    await until(lambda: "file with content" in bench.logs() and "file without none" in bench.logs())
    assert Path(original).read_text() == "content"

    for unusable in (bench.new_path(), bench.root):
        assert "file" in (await bench.ask("send", json=1, file=str(unusable)))["error"]["message"]
    assert failure(await bench.ask("send", json="x" * 70_000, file=original)) == (413, False)
    assert not list(Path((await bench.lisbon.redis.get(keys.FILES_OUT)).decode()).iterdir())


async def handler_does_not_run_without_its_whole_file(bench):
    async def letters():
        found = [fields for _, fields in await bench.lisbon.redis.xrange(keys.DEAD)]
        return [letter for letter in map(str, found) if any(uid in letter for uid in uids)]

    async def count():
        return len(await letters())

    await bench.stop_worker()
    uids = []
    for name in ("lost", "cut"):
        job = {"id": f"damaged-{name}", "do": "empty"}
        uids.append((await bench.ask("send", command="work", json=job, file=_file(bench, "kept by the sender")))["uid"])
    await until(lambda: bench.porto.redis.llen("msgbus.work"), equals=2)
    cut, lost = (Path(json.loads(one)["file"]["path"]) for one in await bench.porto.redis.lrange("msgbus.work", 0, -1))
    lost.unlink()
    cut.chmod(0o600)
    cut.write_text("kept")

    await bench.serve()
    await until(count, equals=2)
    assert not bench.runs("damaged")
    texts = await letters()
    assert all("error 415" in text and "at the same path" in text for text in texts)
    assert any(str(lost) in text for text in texts)
    assert any("has 4 bytes instead of 18" in text for text in texts)
    await until(lambda: str(lost) in bench.worker.output)
    held = Path((await bench.lisbon.redis.get(keys.FILES_OUT)).decode()).with_name("held")
    assert [path.read_text() for path in held.iterdir()].count("kept by the sender") == 2


async def error_for_a_large_payload_names_the_option_file(bench):
    assert "`file`" in (await bench.ask("send", json="x" * (2**24 + 1)))["error"]["message"]


async def copy_of_a_file_stays_only_while_a_gateway_may_take_it(bench):
    """The test is the gateway."""

    async def expect_error(outcome, code, text):
        assert failure(outcome) == (code, False)
        assert text in outcome["error"]["message"]
        assert not list(out.glob("*"))

    async def take():
        return json.loads(await until(lambda: redis.rpop(keys.LOCAL_REQUESTS)))

    out, file = bench.new_path(), _file(bench, "content")
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        await redis.hset(keys.STATUS, "twin", 7)
        assert not await bench.open(servers.url)
        await expect_error(await bench.ask("send", json=1, file=file, timeout=1), 501, "set `files`")
        await redis.set(keys.FILES_OUT, str(out))
        await expect_error(await bench.ask("send", json=1, file=file), 403, "mount it at the same path")

        out.mkdir()
        bench.begin("send", json=1, file=file)
        request = await take()
        assert request["one_way"] == {"file": True}
        assert (out / request["file"]).stat().st_mode & 0o777 == 0o644
        await redis.lpush(request["ret"], rejection(request, "malformed request: a reason"))
        await expect_error(await bench.outcome(), 400, "a reason")

        with (huge := bench.new_path()).open("wb") as sparse:
            sparse.truncate(2**43)
        await expect_error(await bench.ask("send", json=1, file=str(huge)), 507, "a larger disk")
        huge.unlink()

        error = (await _send_growing_file(bench, out))["error"]
        assert "finish the file first, or send a copy" in error["message"]
        assert (error["code"], list(out.iterdir())) == (None if bench.language.name == "python" else 400, [])
        await redis.delete(keys.LOCAL_REQUESTS)

        bench.begin("send", json=1, file=file, timeout=2)
        request = await take()
        assert failure(await bench.outcome()) == (408, True)
        assert (out / request["file"]).read_text() == "content"
        (out / request["file"]).unlink()

        await redis.execute_command("ACL", "SETUSER", "default", "resetkeys", "~rmb-call.*", "~rmb:[^f]*", "~msgbus.*")
        await expect_error(await bench.ask("send", json=1, file=file), 403, keys.FILES_OUT)
        await bench.close()


async def _send_growing_file(bench, out):
    """Return the first outcome other than a timeout, which shows that no write has met the copy."""

    def append():
        while not is_done.wait(0.0005):
            scan.write(b"x")

    async def attempt():
        if failure(outcome := await bench.ask("send", json=1, file=str(path), timeout=1))[0] != 408:
            return outcome
        for copy in out.iterdir():
            copy.unlink()
        return None

    is_done, path = threading.Event(), bench.new_path()
    with path.open("ab", buffering=0) as scan:
        scan.truncate(2**25)
        (scanner := threading.Thread(target=append)).start()
        try:
            return await until(attempt)
        finally:
            is_done.set()
            scanner.join()


async def cancellation_does_not_overtake_the_copy_of_a_file(bench):
    if bench.language.name not in ("node", "python"):
        pytest.skip("a send returns only with its receipt")
    send = {"op": "send", "json": 1, "not_before": time_in(3600).isoformat(), "file": _file(bench, "content")}
    outcome = await bench.ask("unawaited", key="copied", keep=7200, steps=[send, {"op": "cancel", "in_order": True}])
    sent, cancelled = outcome["outcomes"]
    assert [result["uid"] for result in cancelled["results"]] == [sent["uid"]]


async def fake_gives_its_handler_the_file_as_it_was_sent(bench):
    if bench.language.name == "python":
        pytest.skip("rmb_peer.testing has its own tests")
    assert not await bench.open("fake")
    for text in ("first", "first", "second"):
        await send_keyed(bench, 1, "scan", supersede=True, file=_file(bench, text))
    await send_keyed(bench, 1, "later", 3600, file=(file := _file(bench, "third")))
    Path(file).unlink()
    assert await bench.ask("due", not_before=time_in(7200).isoformat()) == {"ran": ["first", "second", "third"]}
