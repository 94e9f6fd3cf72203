"""`send --file` and the SDK's `file`, against a gateway by script. tests/clients/files.py has real gateways."""

import asyncio
import json
import os
import shutil
from types import SimpleNamespace

import pytest

from rmb_peer.cli import main
from rmb_peer.durable import wire
from rmb_peer.queues import keys
from rmb_peer.sdk import Call, Client, NotTaken, Service, SyncClient, files
from rmb_peer.sdk.durable import DurableMessage
from rmb_peer.testing.fakes import FakeSyncClient
from tests.support.gateway_script import response, scripted_gateway
from tests.support.processes import run_here
from tests.support.schemas import faults


@pytest.fixture
async def out(tmp_path, redis):
    (out := tmp_path / "out").mkdir()
    await redis.set(keys.FILES_OUT, str(out))
    return out


@pytest.fixture
def scan(tmp_path):
    (scan := tmp_path / "scan.tif").write_bytes(bytes(100))
    return scan


def _accept(request):
    return [response(request, dat="", uid="u-1", receipt="accepted")]


def _send(url, file, *flags):
    return run_here(main, "send", "lab", "scan", "--file", str(file), *flags, "-r", url)


async def test_the_request_names_a_copy(redis_url, redis, out, scan):
    def accept(request):
        assert (out / request["file"]).read_bytes() == scan.read_bytes()
        return _accept(request)

    async with scripted_gateway(redis, accept) as seen:
        ended = await _send(redis_url, scan, "--json")
    assert (ended.code, json.loads(ended.out)["uid"]) == (0, "u-1")
    assert faults("local_request", seen[0]) == []


async def test_a_pipe_or_a_missing_file_is_wrong_usage(redis_url, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    for name, text in (("pipe", "not a regular file"), ("missing", "No such file")):
        ended = await _send(redis_url, tmp_path / name)
        assert (ended.code, text in ended.err) == (2, True)


async def test_the_error_for_large_data_names_the_flag(redis_url, scan):
    os.truncate(scan, 2**24 + 1)
    ended = await run_here(main, "send", "lab", "scan", f"@{scan}", "-r", redis_url)
    assert (ended.code, "--file" in ended.err) == (2, True)


@pytest.mark.parametrize(("total", "free", "code"), [(1000, 199, 429), (200, 200, 507)])
async def test_no_copy_takes_the_reserve(redis_url, redis, out, scan, monkeypatch, total, free, code):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=total, free=free))
    ended = await _send(redis_url, scan, "--json")
    assert (ended.code, json.loads(ended.out)["err"]["code"]) == (1, code)
    assert not list(out.iterdir())
    assert not await redis.exists(keys.LOCAL_REQUESTS)


def test_the_payload_limit_is_the_gateways():
    assert files.PAYLOAD_BYTES_MAX == wire.WHOLE_BYTES_MAX


async def test_an_interrupted_or_withdrawn_message_leaves_no_copy(redis_url, out, scan):
    options = {"file": scan, "on_copied": lambda _: sending.cancel()}
    message = DurableMessage(Call("lab", "scan"), keep_s=60, key=None, wait="accepted", **options)
    async with Client(redis_url) as client:
        sending = asyncio.create_task(client.send_message(message))
        with pytest.raises(asyncio.CancelledError):
            await sending
        assert message.state() == "the message was not sent"
        with pytest.raises(NotTaken):
            await client.send("lab", "scan", file=scan, timeout_s=0.05)
    assert not list(out.iterdir())


async def test_a_timeout_grows_with_the_file(redis_url, redis, out, scan, monkeypatch):
    monkeypatch.setattr("rmb_peer.sdk.client.CHECKED_BYTES_PER_S", 1)
    with SyncClient(redis_url) as client:
        async with scripted_gateway(redis, _accept):
            receipt = await asyncio.to_thread(client.send, "lab", "scan", file=scan, timeout_s=1e-6)
    assert receipt.uid == "u-1"


async def test_only_messages_with_the_same_key_wait_for_a_copy(redis_url, redis, out, scan):
    async with Client(redis_url) as client, scripted_gateway(redis, _accept) as seen:
        await asyncio.gather(
            client.send("lab", "file", file=scan, key="k"),
            client.send("lab", "unrelated"),
            client.send("lab", "same-key", key="k", supersede=True),
            client.send("lab", "behind-that"),
        )
    assert [request["cmd"] for request in seen] == ["unrelated", "file", "same-key", "behind-that"]


def test_the_fake_gives_its_handler_a_copy(scan):
    service, seen = Service(), []
    service.add("scan", lambda request: seen.append((request.file, request.file.read_bytes())))
    with FakeSyncClient(service, like_gateway=True) as client:
        for content in (b"first", b"first", b"second"):
            scan.write_bytes(content)
            client.send("lab", "scan", file=scan, key="k", supersede=True)
    assert [content for _, content in seen] == [b"first", b"second"]
    assert not any(path.exists() for path, _ in seen)
