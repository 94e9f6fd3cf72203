"""An idle server frees its garbage, and returns the memory to the OS."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, os, sys
from rmb_peer.runtime.processes import server

server.RELEASE_S, server.RELEASE_SHARE_MAX = 0.01, 1

def resident():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGESIZE")

class Server:
    def stop(self): ...

    async def run(self):
        kept = []
        for _ in range(2):
            cycle = [b"x" * size for size in [100_000] * 200]
            kept.append(cycle[::20])
            cycle.append(cycle)
            peak, cycle = resident(), None
            while resident() > peak - 15_000_000:
                await asyncio.sleep(0.01)

server.run_tuned(Server().run()) if sys.argv[1] == "tool" else server.run_until_signalled(Server, "test")
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc's malloc")
@pytest.mark.parametrize("kind", ["server", "tool"])
def test_memory_falls_back(kind):
    assert subprocess.run([sys.executable, "-c", PROGRAM, kind], timeout=120, check=False).returncode == 0
