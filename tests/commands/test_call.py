"""`rmb-peer call` against a real Valkey and a gateway by script; as a process where that makes a difference."""

import asyncio
import base64
import io
import json
import math
import os
import pty
import select
import signal
from collections.abc import Awaitable, Callable
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.cli import main
from rmb_peer.commands.shared.request_arguments import DATA_BYTES_MAX
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.queues.keys import CLIENT_LIST_PREFIX
from rmb_peer.sdk import client as client_module
from tests.support.gateway_script import response, scripted_gateway
from tests.support.ports import CLOSED
from tests.support.processes import Ended, background, exit_code, run_peer, start_peer
from tests.support.schemas import faults
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import GROWING_S, PATIENCE_S, until

Call = Callable[..., Awaitable[Ended]]


@pytest.fixture
def call(capsysbinary: pytest.CaptureFixture[bytes]) -> Call:
    """Run the command in a thread of this process, which spares half a second each time."""

    async def run(*arguments: str) -> Ended:
        code = await asyncio.to_thread(exit_code, main, ["call", *arguments])
        said = capsysbinary.readouterr()
        return Ended(code, said.out, said.err.decode())

    return run


def _echo(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
    return [response(request, source=str(twin), shm=request["shm"]) for twin in request["dst"]]


def _error(code: int, text: str, source: str) -> Any:
    return lambda request: [response(request, source=source, err={"code": code, "message": text})]


def _b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


async def _nothing_left(redis: Redis) -> None:
    assert await redis.keys("*") == []


async def test_the_request_is_exactly_that_of_the_redis_api(redis_url: str, redis: Redis, call: Call) -> None:
    """All keys of spec rmb 5.2 in their order, a private list of our own in `ret`, and `now` left to the gateway."""
    async with scripted_gateway(redis, _echo) as seen:
        ended = await call("7,8,7", "zos.a", '{"a": 1}', "--timeout", "9.5", "--tag", "fail-fast", "-r", redis_url)
    assert ended.code == 0
    (request,) = seen
    assert faults("local_request", request) == []
    assert list(request) == ["ver", "ref", "cmd", "exp", "dat", "tag", "dst", "ret", "shm", "now"]
    own = request.pop("ret")
    assert request.pop("ref")
    assert own.startswith(CLIENT_LIST_PREFIX)
    assert not own.startswith(("msgbus.", "rmb:"))
    assert request == {
        "ver": 1, "cmd": "zos.a", "exp": 10, "dat": _b64(b'{"a": 1}'), "tag": "fail-fast",
        "dst": [7, 8], "shm": "application/json", "now": 0,
    }  # fmt: skip
    await _nothing_left(redis)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "stdin", "sent", "schema", "printed"),
    [
        (["hello"], None, b"hello", "application/octet-stream", b"hello\n"),
        (["hello\n"], None, b"hello\n", "application/octet-stream", b"hello\n"),
        (["hello", "--raw"], None, b"hello", "application/octet-stream", b"hello"),
        ([], None, b"", "application/json", b"\n"),
        (["-"], b"\x00\xff", b"\x00\xff", "application/octet-stream", b"\x00\xff"),
        (["x", "--schema", "text/plain"], None, b"x", "text/plain", b"x\n"),
    ],
)
async def test_data_goes_out_and_comes_back_unchanged(
    redis_url: str,
    redis: Redis,
    call: Call,
    arguments: list[str],
    stdin: bytes | None,
    sent: bytes,
    schema: str,
    printed: bytes,
) -> None:
    """Payloads from the command line and standard input are sent as they are, and printed as they came."""
    async with scripted_gateway(redis, _echo) as seen:
        if stdin is None:
            ended = await call("7", "echo", *arguments, "-r", redis_url)
        else:
            ended = await run_peer("call", "7", "echo", *arguments, "-r", redis_url, stdin=stdin)
    assert (ended.code, ended.out, ended.err) == (0, printed, "")
    assert (seen[0]["dat"], seen[0]["shm"]) == (_b64(sent), schema)


@pytest.mark.parametrize("names", [["compress"], ["unordered"], ["compress", "unordered"]], ids="+".join)
async def test_each_option_flag_sets_its_own_field(redis_url: str, redis: Redis, call: Call, names: list[str]) -> None:
    async with scripted_gateway(redis, _echo) as seen:
        ended = await call("7", "echo", "x", *(f"--{name}" for name in names), "-r", redis_url)
    assert ended.code == 0
    (request,) = seen
    assert faults("local_request", request) == []
    assert {name: request[name] for name in ("compress", "unordered") if name in request} == dict.fromkeys(names, True)


@pytest.mark.slow
async def test_data_from_a_file_and_redis_from_the_environment(tmp_path: Path, redis_url: str, redis: Redis) -> None:
    """@FILE is read as bytes; RMB_REDIS stands in for --redis."""
    (tmp_path / "data").write_bytes(b"\x01\xff")
    async with scripted_gateway(redis, _echo) as seen:
        ended = await run_peer("call", "7", "echo", f"@{tmp_path / 'data'}", env={"RMB_REDIS": redis_url})
    assert (ended.code, ended.out) == (0, b"\x01\xff")
    assert seen[0]["dat"] == _b64(b"\x01\xff")


async def test_several_destinations_print_one_line_each(redis_url: str, redis: Redis, call: Call) -> None:
    """Answers come on one line each, with their source, whatever they contain."""
    payloads = {"7": b'{"a":\n 1}', "8:web": b"two\nlines\x1b[0m", "9": b"\xff"}

    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        return [response(request, source=source, dat=_b64(data)) for source, data in payloads.items()]

    async with scripted_gateway(redis, script):
        ended = await call("7,8,9", "x", "-r", redis_url)
    assert ended.code == 0
    assert sorted(ended.out.decode().splitlines()) == sorted(
        ['7\t{"a":1}', r"8:web" + "\t" + r"two\nlines\x1b[0m", "9\tbase64:/w=="]
    )


async def test_json_output(redis_url: str, redis: Redis, call: Call) -> None:
    """--json prints one object per answer, errors included, with the documented fields."""

    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        return [
            response(request, source="8", dat="", err={"code": 255, "message": "no"}),
            response(request, source="7", dat=_b64(b'{"b": [1]}'), shm="application/json"),
        ]

    async with scripted_gateway(redis, script):
        ended = await call("7,8", "x", "--json", "-r", redis_url)
    assert ended.code == 1
    lines = {line["src"]: line for line in map(json.loads, ended.out.splitlines())}
    assert all(line.pop("ms") > 0 for line in lines.values())
    assert list(lines["7"]) == ["src", "shm", "dat", "payload", "err"]
    assert lines["7"] == {
        "src": "7", "shm": "application/json", "dat": _b64(b'{"b": [1]}'), "payload": {"b": [1]}, "err": None,
    }  # fmt: skip
    assert lines["8"]["err"] == {"code": 255, "message": "no"}


@pytest.mark.parametrize(
    ("source", "code", "text", "exit_code", "said"),
    [
        ("7", 255, "handler\nfailed", 1, r"twin 7: error 255: handler\nfailed"),
        ("0", 0, "destination offline", 1, "relay: error 0: destination offline"),
        ("", 103, "unknown twin id '7'", 1, "gateway: error 103: unknown twin id '7'"),
        ("7", 102, "envelope validation error: message has expired", 1, "twin 7: error 102: envelope validation"),
        ("", 102, "no answer from twin 7", 3, "gateway: error 102: no answer from twin 7"),
    ],
)
async def test_error_answers_decide_the_exit_code(
    redis_url: str, redis: Redis, call: Call, source: str, code: int, text: str, exit_code: int, said: str
) -> None:
    """An error answer gives exit code 1 and its text on standard error; the local gateway's expiry is a time-out."""
    async with scripted_gateway(redis, _error(code, text, source)):
        ended = await call("7", "x", "-r", redis_url)
    assert (ended.code, ended.out) == (exit_code, b"")
    assert ended.err.startswith(f"rmb-peer call: {said}")
    assert ended.err.count("\n") == 1


@pytest.mark.parametrize("entry", [b"not json", b"{}", b'{"src":"7","dat":"*"}'])
async def test_an_answer_that_is_none_is_an_error(redis_url: str, redis: Redis, call: Call, entry: bytes) -> None:
    """Noise on the `ret` list gives exit code 1 and a reason, not a traceback."""
    async with scripted_gateway(redis, lambda _: [entry]):
        ended = await call("7", "x", "-r", redis_url)
    assert (ended.code, ended.out) == (1, b"")
    assert ended.err.startswith("rmb-peer call: malformed response from the gateway: ")
    assert ended.err.count("\n") == 1


async def test_a_timeout_leaves_nothing_behind(
    redis_url: str, redis: Redis, call: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without an answer: exit code 3, and how many are missing; the list is gone, and cannot come back."""

    def only_seven(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        return [response(request, source="7")]

    monkeypatch.setattr(client_module, "_LATE_S", 600)  # longer than any machine pauses
    async with scripted_gateway(redis, only_seven):
        for timeout_s in GROWING_S:
            await redis.flushdb()
            if (ended := await call("7,8,9", "x", "hi", "--timeout", str(timeout_s), "-r", redis_url)).out:
                break
    assert (ended.code, ended.out) == (3, b"7\thi\n")
    assert ended.err == f"rmb-peer call: 2 of 3 responses missing within {timeout_s} s\n"
    (tombstone,) = await redis.keys("*")
    assert await redis.type(tombstone) == b"string"  # so that a late answer cannot make a list for nobody
    assert 0 < await redis.ttl(tombstone) <= 600 + math.ceil(timeout_s)


async def test_a_request_that_nobody_takes_is_taken_back(redis_url: str, redis: Redis, call: Call) -> None:
    """Without a gateway: exit code 3, a text that says so, and the request does not wait for a later gateway."""
    ended = await call("7", "x", "--timeout", "0.2", "-r", redis_url)
    assert ended.code == 3
    assert "never dequeued from msgbus.system.local; is a gateway running on this Redis?" in ended.err
    await _nothing_left(redis)


@pytest.mark.slow
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143), (signal.SIGHUP, 129)])
async def test_an_interrupted_call_leaves_nothing_behind(
    redis_url: str, redis: Redis, number: signal.Signals, code: int
) -> None:
    """A signal ends the call at once, without a traceback, and its list and request are removed."""
    process = await start_peer("call", "7", "x", "-r", redis_url)
    async with background(process), asyncio.timeout(PATIENCE_S):
        while not await redis.llen("msgbus.system.local"):
            await asyncio.sleep(0.01)  # polls a real process
        process.send_signal(number)
        _, err = await process.communicate()
        assert (process.returncode, err) == (code, b"")
    await _nothing_left(redis)


@pytest.mark.slow
@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143), (signal.SIGHUP, 129)])
async def test_a_signal_ends_a_call_whose_reader_has_paused(redis_url, redis, number, code, unbuffered):
    ours, theirs = os.pipe()
    with os.fdopen(ours, "rb") as output, os.fdopen(theirs, "wb"):
        env = {"PYTHONUNBUFFERED": unbuffered}
        process = await start_peer("call", "7", "x", "-r", redis_url, "--timeout", "600", env=env, stdout=theirs)
        async with background(process), asyncio.timeout(PATIENCE_S):
            request = json.loads((await redis.brpop(["msgbus.system.local"]))[1])
            large = base64.b64encode(bytes(2**21)).decode()
            await redis.lpush(request["ret"], json.dumps(response(request) | {"dat": large}))
            await until(lambda: select.select([output], [], [], 0)[0])
            process.send_signal(number)
            _, err = await process.communicate()
            assert (process.returncode, err) == (code, b"")
    await _nothing_left(redis)


@pytest.mark.ci_rows("15-143-small response")
@pytest.mark.slow
@pytest.mark.parametrize("is_answered", [True, False], ids=["small response", "timeout line"])
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
async def test_one_signal_ends_a_call_whose_pipe_is_full(redis_url, redis, number, code, is_answered):
    ours, theirs = os.pipe()
    with os.fdopen(ours, "rb"), os.fdopen(theirs, "wb"):
        os.set_blocking(theirs, False)
        os.write(theirs, bytes(2**21))
        os.set_blocking(theirs, True)
        words = "call", "7", "x", "--json", "-r", redis_url, "--timeout", "600" if is_answered else "1"
        process = await start_peer(*words, env={"PYTHONUNBUFFERED": ""}, stdout=theirs)
        async with background(process), asyncio.timeout(PATIENCE_S):
            if is_answered:
                request = json.loads((await redis.brpop(["msgbus.system.local"]))[1])
                await redis.lpush(request["ret"], json.dumps(response(request)))
            threads = Path(f"/proc/{process.pid}/task")
            await until(lambda: any("pipe_write" in path.read_text() for path in threads.glob("*/wchan")))
            process.send_signal(number)
            assert await process.wait() == code


@pytest.mark.slow
async def test_redis_may_restart_while_the_answer_is_awaited(tmp_path: Path) -> None:
    """The call waits for a store that comes back within its time."""
    server = await EmbeddedValkey.start(tmp_path, port=0, fsync="always")
    port = server.port
    process = await start_peer("call", "7", "x", "hi", "-r", server.url)
    async with background(process), asyncio.timeout(PATIENCE_S):
        redis = Redis.from_url(server.url, socket_timeout=None)
        popped = await redis.brpop(["msgbus.system.local"])
        assert popped is not None
        request = json.loads(popped[1])
        await redis.aclose()
        await server.stop()
        server = await EmbeddedValkey.start(tmp_path, port=port)
        redis = Redis.from_url(server.url, socket_timeout=None)
        await redis.lpush(request["ret"], json.dumps(response(request)))
        out, err = await process.communicate()
        assert (process.returncode, out, err) == (0, b"hi\n", b"")
        await redis.aclose()
        await server.stop()


class _Logged(io.TextIOBase):
    """A stream that takes only text, such as one that writes to a logger."""

    text = ""

    def write(self, text: str) -> int:
        self.text += text
        return len(text)

    def getvalue(self) -> str:
        return self.text


@pytest.mark.parametrize("stream", [io.StringIO, _Logged])
async def test_a_program_may_redirect_standard_error(redis_url: str, redis: Redis, call: Call, stream: Any) -> None:
    async with scripted_gateway(redis, _error(500, "broken", "7")):
        with redirect_stderr(stream()) as errors:
            assert (await call("-r", redis_url, "7", "work")).code == 1
    assert "error 500: broken" in errors.getvalue()


@pytest.mark.slow
async def test_an_unreachable_redis_is_named_without_its_password() -> None:
    """Exit code 1, one line that says which URL and which flag, and no password."""
    ended = await run_peer("call", "7", "x", "-r", f"redis://me:s3cret@127.0.0.1:{CLOSED}/0")
    assert (ended.code, ended.out) == (1, b"")
    assert f"redis://127.0.0.1:{CLOSED}/0" in ended.err
    assert "--redis URL" in ended.err
    assert "s3cret" not in ended.err
    assert ended.err.count("\n") == 1


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["0", "x"], "invalid twin id '0'"),
        (["7,", "x"], "invalid twin id ''"),
        (["4294967296", "x"], "invalid twin id"),
        (["7:web", "x"], "invalid twin id"),
        (["7@acme", "x"], "write 7 for 7@acme"),
        ([",".join(map(str, range(1, 1002))), "x"], "1001 destinations"),
        (["7", "system.local"], "names a queue of the gateway itself"),
        (["7", "x", "--timeout", "0"], "expected seconds"),
        (["7", "x", "--timeout", "nan"], "expected seconds"),
        (["7", "x", "--timeout", "1801"], "at most 1800"),
        (["7", "x", "--raw", "--json"], "not allowed with"),
        (["7", "x", "@/nothing/here"], "cannot use DATA"),
        (["7", "x", "-r", "http://localhost"], "cannot use Redis at (no valid URL): expected redis://"),
        (["7"], "the following arguments are required: COMMAND"),
    ],
)
def test_wrong_usage_is_exit_code_2(arguments: list[str], reason: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Mistakes on the command line are explained and nothing is sent."""
    assert exit_code(main, ["call", *arguments]) == 2
    said = capsys.readouterr()
    assert (said.out, reason in said.err) == ("", True)


@pytest.mark.release
async def test_data_beyond_the_limit_is_refused(tmp_path: Path, redis_url: str, redis: Redis, call: Call) -> None:
    """A payload at the limit is sent; one byte more is refused before anything is sent."""
    path = tmp_path / "big"
    path.write_bytes(b"x" * (DATA_BYTES_MAX + 1))
    ended = await call("7", "x", f"@{path}", "-r", redis_url)
    assert (ended.code, ended.out) == (2, b"")
    assert f"longer than {DATA_BYTES_MAX} bytes" in ended.err
    assert "rmb-peer proxy" in ended.err
    await _nothing_left(redis)
    with path.open("r+b") as file:
        file.truncate(DATA_BYTES_MAX)
    async with scripted_gateway(redis, _echo):
        ended = await call("7", "x", f"@{path}", "-r", redis_url)
    assert (ended.code, len(ended.out)) == (0, DATA_BYTES_MAX + 1)  # and a line end


@pytest.mark.slow
async def test_on_a_terminal_json_is_indented_and_cannot_steer(redis_url: str, redis: Redis) -> None:
    """People see indented JSON in colours; control characters from the far side are shown, not obeyed."""
    data = '{"a":"\x9b2J"}'.encode()
    async with scripted_gateway(redis, lambda request: [response(request, dat=_b64(data))]):
        ours, terminal = pty.openpty()
        process = await start_peer("call", "7", "x", "-r", redis_url, env={"TERM": "xterm"}, stdout=terminal)
        os.close(terminal)
        async with background(process):
            assert await asyncio.wait_for(process.wait(), PATIENCE_S) == 0
        seen = os.read(ours, 10_000).decode()
        os.close(ours)
    assert "\x9b" not in seen
    assert r"\x9b2J" in seen
    assert "\x1b[" in seen
    assert seen.count("\n") == 3
