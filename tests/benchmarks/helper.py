"""A process of the benchmark: reads orders and writes answers, a line of JSON each.

Ctrl-C does not reach helpers: the benchmark ends them in order.
"""

import asyncio
import json
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from tests.support.processes import background

LINE_BYTES_MAX = 2**26
"""Latencies of a whole run come on one line."""

PATIENCE_S = 900.0
"""Longest wait for an answer, so that a run ends by itself; the longest of them takes a minute on a slow machine."""


class BenchmarkFailed(Exception):
    """Something that had to work did not; the text is for the person who measures."""


class Helper:
    """One running helper."""

    def __init__(self, process: Process, name: str) -> None:
        self._process = process
        self._name = name

    @property
    def pid(self) -> int:
        return self._process.pid

    async def line(self) -> str:
        """The next line that it writes.

        Raises:
            BenchmarkFailed: it ended, or says nothing.
        """
        assert self._process.stdout is not None
        try:
            async with asyncio.timeout(PATIENCE_S):
                line = await self._process.stdout.readline()
        except TimeoutError:
            raise BenchmarkFailed(f"{self._name} says nothing for {PATIENCE_S:g} s") from None
        if not line:
            raise BenchmarkFailed(f"{self._name} ended with code {await self._process.wait()}")
        return line.decode().strip()

    async def tell(self, **told: Any) -> dict[str, Any]:
        """Let it do something; the answer."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(told).encode() + b"\n")
        heard = json.loads(await self.line())
        assert isinstance(heard, dict)
        return heard

    async def leave(self) -> int:
        """Close its standard input and wait for its end; the exit code."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        return await self._process.wait()


async def output_of(name: str, *command: str, env: dict[str, str] | None = None) -> str:
    """Run a command to its end. `name` stands for it in errors."""
    process = await asyncio.create_subprocess_exec(*command, env=env, stdout=PIPE, stderr=PIPE)
    async with background(process):
        out, errors = await process.communicate()
    if process.returncode:
        raise BenchmarkFailed(f"{name} failed: {errors.decode()}")
    return out.decode().strip()


def helper(module: str, *words: str) -> AbstractAsyncContextManager[Helper]:
    """Run a module of ours; it ends with the context at the latest."""
    return helper_command(" ".join((module.rpartition(".")[2], *words)), sys.executable, "-m", module, *words)


@asynccontextmanager
async def helper_command(name: str, *command: str, env: dict[str, str] | None = None) -> AsyncIterator[Helper]:
    """Run any command in that way. `name` stands for it in errors."""
    process = await asyncio.create_subprocess_exec(
        *command, env=env, stdin=PIPE, stdout=PIPE, limit=LINE_BYTES_MAX, process_group=0
    )
    try:
        yield Helper(process, name)
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()
