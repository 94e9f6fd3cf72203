"""Input that is closed, endless, binary, or faster than the disk."""

import asyncio
import os
import random
import signal
from asyncio.subprocess import DEVNULL
from contextlib import suppress
from pathlib import Path

import pytest

from tests.px.campaigns.cluster import cluster, outputs_of, start

pytestmark = [pytest.mark.skipif(not Path("/proc/self/stat").exists(), reason="reads /proc"), pytest.mark.real_start]


def processor_s(member) -> float:
    fields = Path(f"/proc/{member.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mib(member) -> float:
    return int(Path(f"/proc/{member.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


async def pour(writer, piece: bytes, mib: int, stall_s: float = 90) -> bool:
    """Whether all of it was read."""
    with suppress(TimeoutError):
        for _ in range((mib << 20) // len(piece)):
            writer.write(piece)
            await asyncio.wait_for(writer.drain(), stall_s)
        return True
    return False


@pytest.mark.slow
async def test_binary_input_a_line_without_end_and_the_end_of_input() -> None:
    """Any bytes come out as they went in, the long line costs no memory, and afterwards the member rests."""
    lines = [b"", b"\r", b"\0", *random.Random(1).randbytes(50_000).split(b"\n")]
    async with cluster(["alpha"], beat_ms=100) as [member]:
        await start([member])
        pipe, before_mib = member.process.stdin, peak_mib(member)
        assert await pour(pipe, b"x" * 65536, 100)
        pipe.write(b"\n" + b"\n".join(lines))
        pipe.close()
        await member.until(lambda status: status["number"] >= len(lines))
        assert (await outputs_of([member]))["alpha"] == list(enumerate(lines, 1))
        assert peak_mib(member) - before_mib < 30
        before_s = processor_s(member)
        await asyncio.sleep(1)
        assert processor_s(member) - before_s < 0.1


@pytest.mark.long_simulation
async def test_members_without_input_rest() -> None:
    """The original spins with 62 % of a core."""
    async with cluster() as members:
        for member in members:
            await member.start(DEVNULL)
        await members[0].until(lambda status: status["voters"])
        before = list(map(processor_s, members))
        await asyncio.sleep(20)
        shares = [(processor_s(member) - before_s) / 20 for member, before_s in zip(members, before, strict=True)]
        print(f"shares of a core: {shares}")
        assert max(shares) < 0.05


@pytest.mark.long_simulation
@pytest.mark.parametrize("way", ["pipe", "socket"])
@pytest.mark.parametrize("line_bytes", [1, 500_000])
async def test_a_writer_waits_while_nothing_reaches_the_disks(way: str, line_bytes: int) -> None:
    """The other member stands still, and this one stops reading."""
    async with cluster(["alpha", "beta"], out="none") as (member, other):
        await start([member, other])
        os.kill(other.pid, signal.SIGSTOP)
        _, socket = await asyncio.open_unix_connection(member.data / "px.sock")
        piece = (b"x" * (line_bytes - 1) + b"\n") * (500_000 // line_bytes)
        writer = member.process.stdin if way == "pipe" else socket
        assert not await pour(writer, piece, 3 if line_bytes == 1 else 300, stall_s=5)
        assert peak_mib(member) < 300
        os.kill(other.pid, signal.SIGCONT)
        await member.until(lambda status: status["number"] > 5)
        socket.transport.abort()


@pytest.mark.long_simulation
@pytest.mark.parametrize(("line_bytes", "mib"), [(2, 3), (50_000, 600)])
async def test_endless_input(line_bytes: int, mib: int) -> None:
    """Memory does not grow with what has gone through."""
    async with cluster(["alpha"], out="none", keep_bytes=64 << 20) as [member]:
        await start([member])
        assert await pour(member.process.stdin, (b"y" * (line_bytes - 1) + b"\n") * (50_000 // line_bytes), mib)
        print(f"{peak_mib(member):.0f} MiB")
        assert peak_mib(member) < 250
