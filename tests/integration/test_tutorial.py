"""Runs every command of docs/tutorial.md, in order, and checks the output that the page promises."""

import asyncio
import os
import re
import signal
import sysconfig
from asyncio.subprocess import DEVNULL, PIPE, STDOUT
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from tests.support.processes import ROOT, environment
from tests.support.px_members import free_port

READY = {
    "rmb-peer dev": "Ctrl-C",
    "rmb-peer serve": "serving",
    "rmb-peer --config": "now connected",
    "rmb-relay": "listening",
}
"""By the start of a command that keeps running: what it prints when the reader can go on."""


@asynccontextmanager
async def shell(line, directory, variables):
    process = await asyncio.create_subprocess_shell(
        f"exec {line}", cwd=directory, env=variables, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.send_signal(signal.SIGINT)
        await process.communicate()


async def read_until(process, text):
    output = ""
    while text not in output:
        line = await process.stdout.readline()
        assert line, output
        output += line.decode()
    return output


@pytest.mark.slow
async def test_the_tutorial(tmp_path):
    page = (ROOT / "docs/tutorial.md").read_text(encoding="utf-8")
    for name, script in re.findall(r"Save this as `(.*?)`.*?```bash\n(.*?)```", page, re.S):
        (tmp_path / name).write_text(script)
    ports = {name: str(free_port()) for name in ("PORT", "PORT_1", "PORT_2")}
    path = os.pathsep.join((sysconfig.get_path("scripts"), os.environ["PATH"]))
    variables = environment(PATH=path, RELAY=f"localhost:{ports['PORT']}", **ports)
    checked = 0
    async with AsyncExitStack() as running:
        for line in "".join(re.findall(r"```sh\n(.*?)```", page, re.S)).splitlines():
            on_loopback = line.replace("--listen :", "--listen 127.0.0.1:")
            process = await running.enter_async_context(shell(on_loopback, tmp_path, variables))
            if line.endswith("# keeps running"):
                output = await read_until(process, next(text for key, text in READY.items() if line.startswith(key)))
                for site, url in re.findall(r"(?m)^valkey-([ab]) +\d+ +(\S+)", output):
                    variables[f"REDIS_{site.upper()}"] = url
                for site, twin in re.findall(r"(?m)^gateway-([ab]) +\d+ +\S+ +(\d+)", output):
                    variables[f"TWIN_{site.upper()}"] = twin
                continue
            output = (await process.stdout.read()).decode()
            assert await process.wait() == 0, f"{line}\n{output}"
            if expected := line.partition("# prints: ")[2]:
                assert output.strip() == expected.replace("TWIN_A", variables["TWIN_A"])
                checked += 1
    assert checked == page.count("# prints: ") > 0
    assert (tmp_path / "crashed").is_dir()
