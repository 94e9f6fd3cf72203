"""Objects from one S3 server to another over a direct link, and beside it a plain copy by boto3."""

import asyncio
import json
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from tests.benchmarks.parts.part import Part
from tests.benchmarks.rounds import Case, Figures
from tests.benchmarks.settings import Settings
from tests.support import own_network

SHORT_S = 1.0
"""Rounds shorter than this are for a glance."""

PATIENCE_S = 600.0


async def start(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    """One large object, and many small ones, in a network of their own."""
    if not own_network.is_possible():
        return []
    words = own_network.command(sys.executable, "-m", "tests.benchmarks.objects_run")
    process = await asyncio.create_subprocess_exec(*words, stdin=PIPE, stdout=PIPE)
    stack.push_async_callback(_end, process)
    large_mib, small = (256, 1000) if settings.seconds < SHORT_S else (1024, 10_000)
    large = Case("objects", f"one of {large_mib} MiB", partial(_run, process, f"large {large_mib}"))

    async def of_large() -> Figures:
        return large.seen[-1]

    return [
        large,
        Case("objects: hashing", large.name, of_large),
        Case("objects: messages", large.name, of_large),
        Case("objects", f"{small:,} of 10 KiB", partial(_run, process, f"small {small}")),
    ]


async def _run(process: Process, line: str) -> Figures:
    process.stdin.write(f"{line}\n".encode())
    async with asyncio.timeout(PATIENCE_S):
        said = await process.stdout.readline()
    assert said, "the measurement has ended early"
    return dict(json.loads(said))


async def _end(process: Process) -> None:
    process.stdin.close()
    await process.wait()


def estimate_s(settings: Settings) -> float:
    """Starting, and all runs."""
    return 10.0 + settings.rounds * (45.0 if settings.seconds < SHORT_S else 180.0)


PART = Part("objects", "objects from one S3 server to another, beside a plain copy", [start], estimate_s)
