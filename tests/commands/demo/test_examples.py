"""The examples that `dev` prints do what they say, word for word, against a real Valkey."""

import asyncio
import base64
import json
import os
import shutil
import sys
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.commands.demo.examples import WAIT_S, examples
from rmb_peer.queues.codec.messages import parse_request
from tests.support.gateway_script import response, scripted_gateway
from tests.support.processes import ROOT, environment
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S


def _echo(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
    parsed = parse_request(json.dumps(request).encode())
    assert (parsed.destinations, parsed.command) == ((2,), "echo")
    return [response(request | {"dat": base64.b64encode(parsed.payload).decode()}, source="2")]


def path_with_redis_cli(folder: Path) -> str:
    """A search path on which `redis-cli` is found: the real one, or a stand-in."""
    if not shutil.which("redis-cli"):
        folder.mkdir()
        script = folder / "redis-cli"
        script.write_text(f'#!/bin/sh\nexec {sys.executable} {ROOT}/tests/support/redis_cli.py "$@"\n')
        script.chmod(0o700)
    return f"{folder}:{os.environ['PATH']}"


async def run_example(text: str, path: str) -> tuple[int, str]:
    """Paste it into a shell."""
    process = await asyncio.create_subprocess_exec(
        "bash", "-c", text, env=environment(PATH=path), stdout=asyncio.subprocess.PIPE, stdin=asyncio.subprocess.DEVNULL
    )
    out, _ = await asyncio.wait_for(process.communicate(), PATIENCE_S)
    assert process.returncode is not None
    return process.returncode, out.decode()


@pytest.mark.ci_rows("bash")
@pytest.mark.slow
@pytest.mark.parametrize("tool", ["rmb-peer", "redis-cli", "python", "bash"])
async def test_each_example_gets_its_answer(tmp_path: Path, tool: str) -> None:
    """Pasted into a shell, it ends well and prints the answer. Each call has a new list, and outwaits its request."""
    async with (
        valkey(tmp_path / "valkey", port=0) as (server, _),
        Redis.from_url(server.url, socket_timeout=None) as redis,
        scripted_gateway(redis, _echo) as seen,
    ):
        text, path = examples(server.url, 2, "echo")[tool], path_with_redis_cli(tmp_path / "bin")
        await run_example(text, path)
        code, out = await run_example(text, path)
    assert seen[0]["ret"] != seen[1]["ret"]
    assert tool == "rmb-peer" or seen[0]["exp"] < WAIT_S
    assert code == 0
    if tool == "redis-cli":
        answer = json.loads(out.splitlines()[-1])
        assert (base64.b64decode(answer["dat"]), answer["src"]) == (b'"hello"', "2")
    else:
        assert out == "hello\n"
