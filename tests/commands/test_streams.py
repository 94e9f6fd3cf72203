"""`call --stream` and `serve --stream`, each against a real Valkey, with the test as the gateway."""

import asyncio
import json
import os
import signal
from contextlib import aclosing
from pathlib import Path

import pytest
from redis.asyncio import Redis

from rmb_peer.cli import main
from rmb_peer.commands.call.stream_output import TerminalText
from rmb_peer.commands.serving.handler import ProgramHandler
from rmb_peer.commands.serving.streamed_output import PART_BYTES_MAX, StreamedOutput
from rmb_peer.protocol.credit import Credit
from rmb_peer.queues import keys
from rmb_peer.queues.codec.stream_credit import credit_json
from rmb_peer.sdk import Answer, Request, Service
from rmb_peer.sdk.part_sizes import BulkOutput
from tests.sdk.test_service import serving
from tests.sdk.test_stream_client import assert_cancelled, parts
from tests.sdk.test_stream_service import CREDITS, received, request_stream
from tests.support.gateway_script import response, scripted_gateway
from tests.support.processes import background, exit_code, run_peer, start_peer
from tests.support.requests import answered, entry, value
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import PATIENCE_S


def shell_service(url: str, script: str, timeout_s: float = 60, output_bytes_max: int = 2**23) -> Service:
    service = Service(url)
    service.add("x", ProgramHandler(["sh", "-c", script], timeout_s, output_bytes_max, None, stream=True))
    return service


async def test_output_is_sent_before_the_program_ends(redis_url: str, redis: Redis, tmp_path: Path) -> None:
    """The exit code follows the output."""
    os.mkfifo(gate := tmp_path / "gate")
    async with serving(shell_service(redis_url, f"printf 1; cat {gate}; echo broken >&2; exit 3")):
        await request_stream(redis)
        first = await answered(redis)
        assert (value(first), first["more"], first["shm"]) == (1, True, "application/octet-stream")
        await asyncio.to_thread(gate.write_text, "2")
        assert value(await answered(redis)) == 2
        assert (await answered(redis))["err"] == {"code": 3, "message": "broken"}


@pytest.mark.slow
async def test_the_output_limit_applies_only_without_a_stream(redis_url: str, redis: Redis) -> None:
    async with serving(shell_service(redis_url, "cat", output_bytes_max=4)):
        await request_stream(redis, b"123456")
        assert await received(redis) == ([b"1234", b"56", b""], None)
        await redis.lpush(keys.command_list("x"), entry(b"1234"), entry(b"123456"))
        assert value(await answered(redis)) == 1234
        assert (await answered(redis))["err"]["code"] == 413


async def test_a_silent_program_times_out(redis_url: str, redis: Redis) -> None:
    async with serving(shell_service(redis_url, "sleep 600", timeout_s=0.05)):
        await request_stream(redis)
        assert await received(redis) == ([], {"code": 504, "message": "the program wrote nothing for 0.05 s"})


@pytest.mark.slow
async def test_a_program_blocks_while_there_is_no_credit(redis_url: str, redis: Redis, tmp_path: Path) -> None:
    size, done = 8 * PART_BYTES_MAX, tmp_path / "done"
    async with serving(shell_service(redis_url, f"head -c {size} /dev/zero; touch {done}")):
        await request_stream(redis, parts=0)
        assert await redis.brpop([keys.LOCAL_REPLIES], 0.3) is None
        assert not done.exists()
        await redis.lpush(CREDITS, credit_json(Credit(10**6, 10**9)))
        payloads, error = await received(redis)
    assert (b"".join(payloads) == bytes(size), error) == (True, None)


async def test_the_start_of_bulk_output_may_be_cut_too() -> None:
    output = StreamedOutput(PART_BYTES_MAX)
    output.write(bytes(60_000))
    asyncio.get_running_loop().call_soon(output.write, bytes(PART_BYTES_MAX))
    assert (len(await output.read()), output.is_bulk) == (60_000, True)


@pytest.mark.parametrize(("script", "is_bulk"), [("cat /dev/zero", True), ("head -c 20000 /dev/zero", False)])
async def test_output_may_be_cut_only_once_it_has_filled_the_buffer(script: str, is_bulk: bool) -> None:
    handler = ProgramHandler(["sh", "-c", script], 60, 100, None, stream=True)
    async with aclosing(await handler(Request("7", "x", b"", None, None, "uid", 0, stream=True))) as output:
        async for part in output:
            if isinstance(part, BulkOutput):
                break
            await asyncio.sleep(0)
    assert isinstance(part, BulkOutput) is is_bulk


def test_a_terminal_gets_no_control_codes() -> None:
    render = TerminalText()
    chunks = [(b"a\x1b[2J\xc3", None), (b"\xa9\n", None), (b'{"a": 1}', "application/json")]
    shown = b"".join(render(Answer(7, "7", "x", data, schema, 0)) for data, schema in chunks).decode()
    assert "\x1b" not in shown
    assert shown.endswith('é\n{"a":1}\n')


@pytest.mark.parametrize(
    "arguments", [["call", "7,8", "x", "--stream"], ["serve", "x", "--stream", "--http", "http://localhost:1"]]
)
def test_wrong_usage(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert exit_code(main, arguments) == 2
    assert "--stream" in capsys.readouterr().err.splitlines()[-1]


@pytest.mark.slow
async def test_call_writes_parts_and_reports_an_incomplete_stream(redis_url: str, redis: Redis) -> None:
    call = ("call", "7", "x", "--stream", "-r", redis_url)
    async with scripted_gateway(redis, parts(b"a", b"\xff\x1b")):
        ended = await run_peer(*call)
    assert (ended.code, ended.out, ended.err) == (0, b"a\xff\x1b", "")
    two_parts, timeout = parts(b"1", b"2", end=False), {"code": 504, "message": "no response"}
    async with scripted_gateway(redis, lambda one: [*two_parts(one), response(one, "", err=timeout)]) as seen:
        ended = await run_peer(*call, "--json", "--timeout", "99")
    assert seen[0]["exp"] == 100
    lines = [json.loads(line) for line in ended.out.splitlines()]
    assert ([line["payload"] for line in lines], lines[-1]["err"]["code"]) == ([1, 2, ""], 504)
    assert (ended.code, "the output is incomplete" in ended.err) == (3, True)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["closed pipe", "Ctrl-C with a full pipe"])
async def test_call_cancels_its_stream(redis_url: str, redis: Redis, how: str) -> None:
    reading, writing = os.pipe()
    async with scripted_gateway(redis, parts(b"a" if how == "closed pipe" else bytes(2**20), end=False)) as seen:
        process = await start_peer("call", "7", "x", "--stream", "-r", redis_url, stdout=writing)
        os.close(writing)
        async with background(process):
            with os.fdopen(reading, "rb", 0) as pipe:
                assert await asyncio.to_thread(pipe.read, 1)
                if how == "closed pipe":
                    pipe.close()
                else:
                    process.send_signal(signal.SIGINT)
                _, errors = await asyncio.wait_for(process.communicate(), PATIENCE_S)
    assert process.returncode == 128 + (signal.SIGPIPE if how == "closed pipe" else signal.SIGINT), errors
    await assert_cancelled(redis, seen[0])
