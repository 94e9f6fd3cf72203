"""The tab key: every shell offers commands, flags, twins and what they were asked."""

import asyncio
import os
import re
import select
import shutil
import sys
from pathlib import Path

import pytest

from rmb_peer.commands import COMMANDS
from rmb_peer.queues import keys
from rmb_peer.queues.records.journal_chunks import pack
from tests.support.completing import completed
from tests.support.processes import environment
from tests.support.services import emptied

OFFERED = [
    ([], "que", {"queues"}),
    ([], "--mnemonic-", {"--mnemonic-file"}),
    (["--log-format"], "", {"auto", "json", "text"}),
    (["--redis", "x"], "--sealed", {"--sealed-only"}),
    (["dead"], "", {"list", "show", "retry", "purge", "acknowledge"}),
    (["dead", "list"], "--js", {"--json"}),
    (["call", "--timeout"], "", set()),
    (["call", "7", "echo"], "", set()),
    (["run"], "--sealed", {"--sealed-only"}),
]


@pytest.mark.parametrize(("before", "current", "names"), OFFERED)
async def test_words_that_fit(before: list[str], current: str, names: set[str], tmp_path, monkeypatch) -> None:
    """Commands, actions, flags, and values of flags that have a list of them."""
    monkeypatch.chdir(tmp_path)  # no files to offer
    assert {offer.partition("\t")[0] for offer in await completed(" ".join([*before, current]))} == names


@pytest.mark.slow
async def test_every_command_offers_its_flags() -> None:
    for command in COMMANDS:
        assert "--help" in [offer.partition("\t")[0] for offer in await completed(f"{command} --he")], command


async def test_call_completes_twins_and_commands(store_of_worker: str, tmp_path: Path) -> None:
    """The twins asked last come first, with what they were asked; ours with what our services answer. No store, no
    names, and no error."""
    async with emptied(store_of_worker) as redis:
        await redis.hset(keys.STATUS, "twin", "3")
        await redis.sadd(keys.COMMANDS, "our.service")
        asked = [(1, "a", "taken", {"cmd": "echo", "dst": [7, 71]}), (2, "b", "taken", {"cmd": "bad\x1b", "dst": [9]})]
        await redis.xadd(keys.JOURNAL, {"c": pack(asked)})
        await redis.xadd(keys.JOURNAL, {"c": pack([(3, "c", "taken", {"cmd": "calc.add", "dst": [71]})])})
        await redis.xadd(keys.JOURNAL, {"c": b"damaged"})

        async def offered(*words: str) -> list[str]:
            return await completed(" ".join(words), store_of_worker)

        assert await offered("call", "") == ["71\tcalc.add, echo", "7\techo", "3\tthis gateway"]
        assert await offered("call", "3,7") == ["3,71\tcalc.add, echo", "3,7\techo"]
        assert await offered("call", "--json", "71", "") == ["calc.add", "echo", "rmb.version"]
        assert await offered("call", "3", "our") == ["our.service"]
        assert await offered("call", "--redis", f"unix://{tmp_path}/none", "7", "") == ["rmb.version"]
        assert await offered("call", f"--redis=unix://{tmp_path}/none", "7", "") == ["rmb.version"]

        await redis.hset("rmb:names", mapping={"7": "lisbon", "8": "$(id)"})
        assert await offered("call", "") == ["lisbon\ttwin 7", "71\tcalc.add, echo", "3\tthis gateway"]
        assert await offered("commands", "li") == ["lisbon\ttwin 7"]
        assert await offered("call", "lisbon", "") == ["echo", "rmb.version"]


SHELLS = {
    "bash": ("--norc", "source <(rmb-peer completion bash)"),
    "zsh": ("-f", "autoload compinit; compinit -u -D; source <(rmb-peer completion zsh)"),
    "fish": ("--no-config", "rmb-peer completion fish | source"),
}
TYPED = {
    "call 7\tca\t": "call 71 calc.add",
    "call --redis STORE 7\t": "call --redis STORE 71",
    "call --redis=STORE 71 ca\t": "call --redis=STORE 71 calc.add",
    "bridge --config gate\t": "bridge --config gateway.toml",
}


def read_until(terminal: int, pattern: bytes) -> re.Match[bytes]:
    shown = b""
    while not (found := re.search(pattern, shown)):
        assert select.select([terminal], [], [], 120)[0], shown
        shown += os.read(terminal, 4096)
    return found


@pytest.mark.ci_rows("zsh")
@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
async def test_the_tab_key_on_a_terminal(shell: str, tmp_path: Path, store_of_worker: str) -> None:
    """Twins, their commands and files, also behind words with `:` or `=`: the line that runs is the completed one."""
    if shutil.which(shell) is None or shutil.which("setsid") is None:
        pytest.skip(f"{shell} or setsid is not installed")
    command = tmp_path / "rmb-peer"
    command.write_text(
        f'#!/bin/sh\n[ "$1" = completion ] && exec "{sys.executable}" -m rmb_peer "$@"\necho "RAN $*;"\n'
    )
    command.chmod(0o755)
    (tmp_path / "gateway.toml").touch()
    env = environment(
        PATH=f"{tmp_path}:{os.environ['PATH']}", HOME=str(tmp_path), TERM="dumb", RMB_REDIS=store_of_worker
    )
    flag, setup = SHELLS[shell]
    ours, its = os.openpty()
    async with emptied(store_of_worker) as redis:
        await redis.xadd(keys.JOURNAL, {"c": pack([(3, "c", "taken", {"cmd": "calc.add", "dst": [71]})])})
        process = await asyncio.create_subprocess_exec(
            "setsid", "--ctty", shell, flag, "-i", env=env, cwd=tmp_path, stdin=its, stdout=its, stderr=its
        )
        try:
            os.write(ours, f"{setup}; rmb-peer ready\n".encode())
            read_until(ours, b"RAN ready;")
            for typed, line in TYPED.items():
                os.write(ours, f"rmb-peer {typed}\n".replace("STORE", store_of_worker).encode())
                assert read_until(ours, b"RAN (.*);")[1].decode() == line.replace("STORE", store_of_worker)
        finally:
            process.kill()
            await process.wait()
            os.close(ours)
            os.close(its)
