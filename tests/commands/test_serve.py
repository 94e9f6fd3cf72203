"""`rmb-peer serve` as a process, with real programs, against a real Valkey."""

import asyncio
import base64
import json
import os
import signal
import sys
import time
from asyncio.subprocess import Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.cli import main
from rmb_peer.embedded.valkey import EmbeddedValkey
from tests.support.ports import CLOSED
from tests.support.processes import background, exit_code, run_peer, start_peer, with_constants
from tests.support.schemas import faults
from tests.support.waiting import NEVER_S, PATIENCE_S, until

PYTHON = (sys.executable, "-c")


@asynccontextmanager
async def serving(url: str, *arguments: str, env: dict[str, str] | None = None) -> AsyncIterator[Process]:
    """`rmb-peer serve x` with these arguments, once it says that it serves."""
    process = await start_peer("serve", "x", "-r", url, "--log-format", "json", *arguments, env=env)
    async with background(process):
        assert process.stderr is not None
        line = json.loads(await asyncio.wait_for(process.stderr.readline(), PATIENCE_S))
        assert (line["event"], line["list"]) == ("serving", "msgbus.x")
        yield process


def request(payload: bytes = b"", **fields: Any) -> dict[str, Any]:
    """An incoming request of spec rmb 5.3."""
    made = {
        "ver": 1, "ref": "u-1", "src": "7:web", "cmd": "x", "exp": 60, "dat": base64.b64encode(payload).decode(),
        "tag": None, "ret": "msgbus.system.reply", "shm": None, "now": int(time.time()),
    }  # fmt: skip
    return made | fields


async def ask(redis: Redis, asked: dict[str, Any] | bytes) -> dict[str, Any]:
    """Push a request and wait for the answer, which keeps to the schema."""
    await redis.lpush("msgbus.x", asked if isinstance(asked, bytes) else json.dumps(asked))
    return await answer(redis)


async def answer(redis: Redis) -> dict[str, Any]:
    popped = await redis.brpop(["msgbus.system.reply"], timeout=PATIENCE_S)
    assert popped is not None, "no answer"
    made = json.loads(popped[1])
    assert faults("outgoing_response", made) == []
    return dict(made)


def data(made: dict[str, Any]) -> bytes:
    return base64.b64decode(made["dat"])


@pytest.mark.slow
async def test_the_answer_is_exactly_that_of_the_redis_api(redis_url: str, redis: Redis) -> None:
    """All keys of spec rmb 5.4 in their order, `ref` and `src` echoed, payload unchanged, schema by content."""
    async with serving(redis_url, "--", "cat"):
        made = await ask(redis, request(b'{"a": 1}'))
        assert list(made) == ["ver", "ref", "dat", "dst", "shm", "now", "err"]
        assert made.pop("now") == 0
        assert made == {
            "ver": 1, "ref": "u-1", "dat": base64.b64encode(b'{"a": 1}').decode(), "dst": "7:web",
            "shm": "application/json", "err": None,
        }  # fmt: skip
        assert (await ask(redis, request(b"\x00\xff")))["shm"] == "application/octet-stream"
        big = os.urandom(4 * 2**20)
        assert data(await ask(redis, request(big))) == big


@pytest.mark.slow
async def test_the_program_sees_who_asks_but_not_our_secret(redis_url: str, redis: Redis) -> None:
    """RMB_SRC, RMB_CMD, RMB_REF, RMB_TAG and RMB_SCHEMA are set; RMB_MNEMONIC is not passed on."""
    code = "import os, json; print(json.dumps({k: v for k, v in os.environ.items() if k.startswith('RMB_')}))"
    async with serving(redis_url, "--", *PYTHON, code, env={"RMB_MNEMONIC": "secret words"}):
        made = await ask(redis, request(tag="t\0ä", shm="text/plain", now=2**32, exp=60))
        assert json.loads(data(made)) == {
            "RMB_SRC": "7:web", "RMB_CMD": "x", "RMB_REF": "u-1", "RMB_TAG": "tä", "RMB_SCHEMA": "text/plain",
            "RMB_SRC_NAME": "", "RMB_FILE": "", "RMB_ATTEMPT": "1", "RMB_DEADLINE": str(2**32 + 61),
        }  # fmt: skip
        made = await ask(redis, request(src_name="lisbon"))
        assert json.loads(data(made))["RMB_SRC_NAME"] == "lisbon"
        assert (json.loads(data(made))["RMB_TAG"], json.loads(data(made))["RMB_SCHEMA"]) == ("", "")


@pytest.mark.slow
async def test_the_program_gets_no_secret_of_ours_unless_it_is_told(redis_url: str, redis: Redis) -> None:
    """A ticket and a URL with a password stay here; what is no secret is passed on."""
    code = "import os, json; print(json.dumps({k: v for k, v in os.environ.items() if k[:6] in ('RMB_RE', 'RMB_IN')}))"
    secrets = {"RMB_RELAY_TICKET": "ticket", "RMB_REDIS": "redis://:password@redis.test:6379"}
    secrets |= {"RMB_INVITATION": "invitation"}
    variables = {**secrets, "RMB_REGISTRY": "https://registry.test"}
    names = {"RMB_REF": "u-1", "RMB_REGISTRY": "https://registry.test"}
    async with serving(redis_url, "--", *PYTHON, code, env=variables):
        assert json.loads(data(await ask(redis, request()))) == names
    told = [word for name in secrets for word in ("--pass-variable", name)]
    async with serving(redis_url, *told, "--", *PYTHON, code, env=variables):
        assert json.loads(data(await ask(redis, request()))) == names | secrets


@pytest.mark.slow
async def test_no_shell_is_involved(redis_url: str, redis: Redis) -> None:
    """Arguments reach the program as they are, also those after a second `--`."""
    async with serving(redis_url, "--schema", "text/plain", "--", "printf", "%s|", "$HOME", "--", ";ls"):
        made = await ask(redis, request())
        assert (data(made), made["shm"]) == (b"$HOME|--|;ls|", "text/plain")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("import sys; print('out'); print('bad\\nthing', file=sys.stderr); sys.exit(3)", (3, "bad\nthing")),
        ("import sys; sys.exit(9)", (9, "the program ended with exit code 9")),
        ("import sys; sys.stderr.write('a' * 9000 + 'end'); sys.exit(1)", (1, "…" + "a" * 1994 + "end")),
        ("import os, signal; os.kill(os.getpid(), signal.SIGKILL)", (500, "the program was ended by signal 9")),
        ("print('x' * 1001)", (413, "the program's output is too large")),
        ("import time; print('wait', flush=True); time.sleep(60)", (504, "the program took too long")),
    ],
)
async def test_a_failing_program_becomes_an_error(
    redis_url: str, redis: Redis, code: str, error: tuple[int, str]
) -> None:
    """Exit codes and the end of standard error reach the asker; ours are codes as in HTTP."""
    timeout_s = 0.2 if error[0] == 504 else NEVER_S
    async with serving(redis_url, "--output-max", "1001", "--timeout", str(timeout_s), "--", *PYTHON, code) as process:
        made = await ask(redis, request())
        line = json.loads(await asyncio.wait_for(process.stderr.readline(), PATIENCE_S))
        assert (line["event"], line["code"], line["reason"]) == ("the program failed", *error)
        assert (made["err"], made["dat"], made["shm"]) == ({"code": error[0], "message": error[1]}, "", None)
        assert (made["ref"], made["dst"]) == ("u-1", "7:web")


@pytest.mark.slow
async def test_output_at_the_limit_is_an_answer(redis_url: str, redis: Redis) -> None:
    """The limit itself is allowed."""
    async with serving(redis_url, "--output-max", "1001", "--", *PYTHON, "print('x' * 1000)"):
        assert len(data(await ask(redis, request()))) == 1001


@pytest.mark.slow
async def test_only_one_way_messages_wait_for_a_vanished_program(tmp_path: Path, redis_url: str, redis: Redis) -> None:
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\necho 1\n")
    program.chmod(0o700)
    async with serving(redis_url, "--", str(program)) as process:
        assert data(await ask(redis, request())) == b"1\n"
        program.rename(tmp_path / "away")
        await redis.lpush("msgbus.x", json.dumps(request(exp=3600, one_way=True)))
        assert b"cannot start" in await asyncio.wait_for(process.stderr.readline(), PATIENCE_S)
        assert "cannot start" in (await ask(redis, request(exp=3600)))["err"]["message"]
        (tmp_path / "away").rename(program)
        assert (await answer(redis))["err"] is None


@pytest.mark.slow
async def test_only_the_named_exit_codes_are_retried(redis_url: str, redis: Redis) -> None:
    script = 'echo "attempt $RMB_ATTEMPT" >&2; [ "$RMB_ATTEMPT" = 2 ] && exit 3; eval "$(cat)"'
    async with serving(redis_url, "--retry-exit-codes", "9,75", "--", "sh", "-c", script):
        assert (await ask(redis, request(b"exit 75", exp=3600)))["err"] == {"code": 3, "message": "attempt 2"}
        assert (await ask(redis, request(b"kill -9 $$")))["err"]["code"] == 500
        assert (await last_attempt(redis, b"exit 75"))["err"] == {"code": 75, "message": "attempt 1"}


@pytest.mark.slow
async def test_a_timeout_is_retried_as_an_option(redis_url: str, redis: Redis) -> None:
    flags = ("--timeout", "0.05", "--retry-timeouts", "--max-attempts", "2")
    async with serving(redis_url, *flags, "--", "sleep", "600"):
        error = (await ask(redis, request(exp=3600)))["err"]
    assert error == {"code": 504, "message": "the program took too long (not retried: 2 attempts)"}


async def last_attempt(redis: Redis, payload: bytes = b"") -> dict[str, Any]:
    """Ask with too little time for a retry, and again if a slow machine lets the request expire."""

    async def in_time():
        made = await ask(redis, request(payload, exp=3))
        return made["err"]["code"] != 102 and made

    return await until(in_time)


@pytest.mark.slow
async def test_the_asker_hears_why_a_script_cannot_be_started(tmp_path: Path, redis_url: str, redis: Redis) -> None:
    """With Windows line ends the system says that the file does not exist, although it does."""
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o700)
    reason = "it has Windows line endings, so {}\\r is looked up: save it with Unix line endings"
    async with serving(redis_url, "--", str(program)):
        program.write_bytes(b"#!/bin/sh\r\necho 1\r\n")
        error = (await ask(redis, request()))["err"]
        assert error == {"code": 500, "message": f"cannot start {program}: {reason.format('/bin/sh')}"}
        program.write_bytes(b"#!/usr/bin/env sh\r\necho 1\r\n")
        error = (await ask(redis, request()))["err"]
        assert (error["code"], reason.format("sh") in error["message"]) == (127, True)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["exits", "times out"])
async def test_nothing_of_a_program_is_left_running(tmp_path: Path, redis_url: str, redis: Redis, ending: str) -> None:
    """A child that holds the output keeps the request open until the timeout, which ends that child."""
    pid_file = tmp_path / "pid"
    wait = "wait" if ending == "times out" else "true"
    script = f"sleep 300 & echo $! >{pid_file}; {wait}"

    async def child_of_a_run() -> str:
        made = await ask(redis, request())
        assert made["err"]["code"] == 504
        return pid_file.read_text()  # empty if the timeout came before the child

    pid_file.touch()
    async with serving(redis_url, "--timeout", "1", "--", "sh", "-c", script):
        child = int(await until(child_of_a_run))
        await until(lambda: not _runs(child))


@pytest.mark.slow
async def test_the_output_for_a_one_way_message_has_no_size_limit(redis_url: str, redis: Redis) -> None:
    async with serving(redis_url, "--output-max", "1", "--", "echo", "long"):
        assert (await ask(redis, request(one_way=True)))["err"] is None


@pytest.mark.slow
async def test_a_programs_children_finish(tmp_path, redis_url, redis) -> None:
    late = "while kill -0 $$; do sleep 0.01; done; echo late"
    job = "until [ -e go ]; do sleep 0.01; done; touch done"
    script = f"cd {tmp_path}; ({late}) & ({job}) >log 2>&1 &"
    async with serving(redis_url, "--", "sh", "-c", script):
        made = await ask(redis, request())
        (tmp_path / "go").touch()
        assert data(made) == b"late\n"
        await until((tmp_path / "done").exists)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs F_SETSIG")
async def test_children_end_when_serve_is_killed(tmp_path, redis_url, redis) -> None:
    (pid := tmp_path / "pid").touch()
    async with serving(redis_url, "--", "sh", "-c", f"cat; sleep 300 & echo $! >{pid}; wait") as process:
        await redis.lpush("msgbus.x", json.dumps(request()))
        child = int(await until(pid.read_text))
        process.kill()
        await until(lambda: not _runs(child))


@pytest.mark.slow
async def test_a_request_that_keeps_the_program_from_starting_is_not_retried(redis_url, redis) -> None:
    async with serving(redis_url, "--", "cat"):
        assert (await ask(redis, request(tag="x" * 2**22, exp=3600)))["err"]["code"] == 500


def _runs(pid: int) -> bool:
    """Whether a process is there and no zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.mark.slow
async def test_a_program_that_reads_nothing_is_no_failure(redis_url: str, redis: Redis) -> None:
    """A large payload that the program ignores does not disturb its answer."""
    async with serving(redis_url, "--", "printf", "1"):
        assert data(await ask(redis, request(b"x" * 2**20))) == b"1"


@pytest.mark.slow
async def test_entries_that_are_no_request(redis_url: str, redis: Redis) -> None:
    """Noise does not stop the service; whoever can be told is told."""
    async with serving(redis_url, "--", "cat"):
        await redis.lpush("msgbus.x", b"not json", b"[]", b"{}")
        made = await ask(redis, request(dat="*"))
        assert made["err"]["code"] == 400
        assert "`dat` is not standard base64" in made["err"]["message"]
        made = await ask(redis, request(now=int(time.time()) - 100, exp=100))
        assert made["err"] == {"code": 102, "message": "request expired before the service took it"}
        assert (await ask(redis, request(b"ok")))["err"] is None


@pytest.mark.slow
async def test_requests_are_answered_in_order_by_one_worker(redis_url: str, redis: Redis) -> None:
    """First in, first out (spec rmb 5.1)."""
    for number in range(5):
        await redis.lpush("msgbus.x", json.dumps(request(ref=f"u-{number}")))
    async with serving(redis_url, "--", "cat"):
        assert [(await answer(redis))["ref"] for _ in range(5)] == [f"u-{number}" for number in range(5)]


@pytest.mark.slow
async def test_workers_run_at_the_same_time(tmp_path: Path, redis_url: str, redis: Redis) -> None:
    """Three programs that wait for each other can only end when three run at once."""
    code = (
        "import os, pathlib, time; d = pathlib.Path(os.environ['MEET']); (d / os.environ['RMB_REF']).touch()\n"
        "while len(list(d.iterdir())) < 3: time.sleep(0.01)"
    )
    meet = tmp_path / "meet"
    meet.mkdir()
    async with serving(redis_url, "--workers", "3", "--timeout", "10", "--", *PYTHON, code, env={"MEET": str(meet)}):
        for number in range(3):
            await redis.lpush("msgbus.x", json.dumps(request(ref=f"u-{number}")))
        assert [(await answer(redis))["err"] for _ in range(3)] == [None] * 3


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_a_signal_ends_it_after_what_runs_is_answered(
    tmp_path: Path, redis_url: str, redis: Redis, number: signal.Signals
) -> None:
    """The request at hand is answered, the next one stays in the list, exit code 0."""
    go = tmp_path / "go"
    script = f"touch {tmp_path / 'runs'}; while [ ! -e {go} ]; do sleep 0.01; done; echo 1"
    async with serving(redis_url, "--", "sh", "-c", script) as process, asyncio.timeout(PATIENCE_S):
        await redis.lpush("msgbus.x", json.dumps(request()))
        await redis.lpush("msgbus.x", json.dumps(request(ref="u-2")))
        while not (tmp_path / "runs").exists():
            await asyncio.sleep(0.01)  # polls a real process
        process.send_signal(number)
        go.touch()
        assert data(await answer(redis)) == b"1\n"
        assert await process.wait() == 0
        assert await redis.llen("msgbus.x") == 1


@pytest.mark.release
async def test_an_idle_service_stops_at_once(redis_url: str, redis: Redis, tmp_path: Path) -> None:
    """Waiting workers are woken, so that stopping does not take as long as their wait. SIGHUP ends nothing."""
    env = with_constants(tmp_path, {"rmb_peer.sdk.request_reader.TAKE_S_MAX": NEVER_S})
    async with serving(redis_url, "--workers", "3", "--", "cat", env=env) as process:
        process.send_signal(signal.SIGHUP)
        assert data(await ask(redis, request(b"hello"))) == b"hello"
        process.send_signal(signal.SIGTERM)
        assert await asyncio.wait_for(process.wait(), PATIENCE_S) == 0


@pytest.mark.slow
async def test_a_second_signal_kills_what_runs_and_tells_the_asker(
    tmp_path: Path, redis_url: str, redis: Redis
) -> None:
    """The asker gets error 503 at once; the exit code is 1."""
    async with serving(redis_url, "--", "sh", "-c", f"touch {tmp_path / 'runs'}; sleep 300") as process:
        async with asyncio.timeout(PATIENCE_S):
            await redis.lpush("msgbus.x", json.dumps(request()))
            while not (tmp_path / "runs").exists():
                await asyncio.sleep(0.01)  # polls a real process
            process.send_signal(signal.SIGTERM)
            process.send_signal(signal.SIGINT)
            assert (await answer(redis))["err"] == {"code": 503, "message": "the service was stopped"}
            assert await process.wait() == 1


@pytest.mark.slow
async def test_redis_may_go_away_and_come_back(tmp_path: Path) -> None:
    """An answer that was made meanwhile is pushed, and new requests are taken."""
    server = await EmbeddedValkey.start(tmp_path, port=0, fsync="always")
    port = server.port
    go = tmp_path / "go"
    script = f"touch {tmp_path / 'runs'}; while [ ! -e {go} ]; do sleep 0.01; done; cat"
    async with serving(server.url, "--", "sh", "-c", script) as process, asyncio.timeout(PATIENCE_S):
        redis = Redis.from_url(server.url, socket_timeout=None)
        await redis.lpush("msgbus.x", json.dumps(request(b"1")))
        while not (tmp_path / "runs").exists():
            await asyncio.sleep(0.01)  # polls a real process
        await redis.aclose()
        await server.stop()
        go.touch()
        assert process.stderr is not None
        while (event := json.loads(await process.stderr.readline())["event"]) != "cannot use redis, trying again":
            assert event == "cannot check leases, trying again"  # that task may notice first
        server = await EmbeddedValkey.start(tmp_path, port=port)
        redis = Redis.from_url(server.url, socket_timeout=None)
        assert data(await answer(redis)) == b"1"
        assert data(await ask(redis, request(b"2"))) == b"2"
        await redis.aclose()
        await server.stop()


@pytest.mark.slow
async def test_it_waits_for_a_redis_that_is_not_there_yet_and_can_be_stopped() -> None:
    """Without Redis it keeps trying, names the URL without its password, and still stops at once."""
    async with serving(f"redis://u:s3cret@127.0.0.1:{CLOSED}", "--", "cat") as process, asyncio.timeout(PATIENCE_S):
        assert process.stderr is not None
        line = await process.stderr.readline()
        assert json.loads(line)["redis"] == f"redis://127.0.0.1:{CLOSED}"
        assert b"s3cret" not in line
        process.send_signal(signal.SIGTERM)
        assert await process.wait() == 0


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["x"], "specify the program"),
        (["x", "--"], "specify the program"),
        (["x", "--", "/nothing/here"], "program not found, or not executable: /nothing/here"),
        (["system.reply", "--", "cat"], "names a queue of the gateway itself"),
        (["rmb.version", "--", "cat"], "handled by the gateway itself"),
        (["rmb", "--", "cat"], "handled by the gateway itself"),
        (["x", "--workers", "0", "--", "cat"], "from 1 to 256"),
        (["x", "--workers", "257", "--", "cat"], "from 1 to 256"),
        (["x", "--output-max", "99999999999", "--", "cat"], "expected a size"),
        (["x", "--timeout", "inf", "--", "cat"], "expected seconds"),
        (["x", "--retry-timeouts", "--http", "http://localhost"], "needs a program"),
        (["x", "--retry-exit-codes", "75,0", "--", "cat"], "from 1 to 255"),
        (["x", "--retry-timeouts", "--tcp", "1"], "needs a program"),
        (["x", "cat", "--", "cat"], "unrecognized arguments"),
    ],
)
def test_wrong_usage_is_exit_code_2(arguments: list[str], reason: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Mistakes on the command line are explained, and nothing is served."""
    assert exit_code(main, ["serve", *arguments]) == 2
    said = capsys.readouterr()
    assert (said.out, reason in said.err) == ("", True)


@pytest.mark.slow
async def test_a_url_that_is_none_is_explained() -> None:
    """Exit code 1 and one line."""
    ended = await run_peer("serve", "x", "-r", "http://h", "--log-format", "text", "--", "cat")
    assert (ended.code, ended.err.count("\n")) == (1, 1)
    assert "cannot use Redis at (no valid URL): expected redis://" in ended.err
    assert "Traceback" not in ended.err
