"""Puts every embedded Valkey of this process on the stepped clock."""

import subprocess
from pathlib import Path

from rmb_peer.embedded.valkey import EmbeddedValkey
from tests.support.stepped.clock import Clock


def share_clock(clock: Clock) -> None:
    library = clock.file.with_suffix(".so")
    source = Path(__file__).with_name("clock.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    command, spawn = EmbeddedValkey._command, EmbeddedValkey._spawn

    def preloading(server):
        words, variables = command(server)
        return words, variables | {"LD_PRELOAD": str(library), "STEPPED_CLOCK": str(clock.file)}

    async def watched(server):
        await spawn(server)
        clock.watch(str(server._socket))

    def in_real_time(method):
        async def waiting(server):
            with clock.real_time():
                await method(server)

        return waiting

    EmbeddedValkey._command = preloading
    EmbeddedValkey._spawn = in_real_time(watched)
    EmbeddedValkey.stop = in_real_time(EmbeddedValkey.stop)
    EmbeddedValkey.kill = in_real_time(EmbeddedValkey.kill)
