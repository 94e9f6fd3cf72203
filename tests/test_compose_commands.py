"""The command lines of docker-compose.yml as plain processes: a directory for each volume, a port for each service."""

import asyncio
import json
import os
import re
import subprocess
import sys
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import aiohttp
import pytest
import yaml
from redis.asyncio import Redis

from rmb_peer.protocol.secret import mnemonic_of
from rmb_peer.queues import keys
from tests.support.first_release import first_release
from tests.support.ports import server_port
from tests.support.processes import ROOT, background, environment
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = [pytest.mark.long_simulation, pytest.mark.timeout(900)]

EARLIER = "963c9577"
TODAY = (ROOT / "docker-compose.yml").read_text()


class Project:
    """Runs the services of a Compose file's `text`. `variables` are those of the shell, `release` selects the code."""

    def __init__(self, folder, store_port):
        self.folder, self.text, self.variables, self.release = folder, TODAY, {}, {}
        self.ports = {"valkey": store_port} | {name: server_port() for name in ("relay", "peer-a", "peer-b")}

    async def start(self, name):
        service = yaml.safe_load(self.text)["services"][name]
        mounts = {
            target: self.folder / source for source, target, *_ in (v.split(":") for v in service.get("volumes", ()))
        }
        for path in mounts.values():
            path.mkdir(exist_ok=True)

        def native(word):
            word = re.sub(r"\$\{(\w+):[^}]*\}", lambda found: self.variables.get(found[1], ""), word).replace("$$", "$")
            word = re.sub(r"(valkey|relay):\d+", lambda found: f"127.0.0.1:{self.ports[found[1]]}", word)
            word = re.sub(r"^/\w+", lambda found: str(mounts[found[0]]), word)
            return word.replace("0.0.0.0:8080", f"127.0.0.1:{self.ports.get(name)}")

        env = environment(PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}", **self.release)
        env |= {variable: native(text) for variable, text in service.get("environment", {}).items()}
        words, cwd = map(native, service["command"]), mounts.get("/data", self.folder)
        return await asyncio.create_subprocess_exec(*words, env=env, cwd=cwd, stdout=PIPE, stderr=PIPE)

    async def run(self, name, code=0):
        async with background(await self.start(name)) as process:
            output = b"".join(await process.communicate()).decode()
        assert process.returncode == code, output
        return output

    @asynccontextmanager
    async def up(self, *names):
        async with AsyncExitStack() as stack:
            for name in names:
                process = await stack.enter_async_context(background(await self.start(name)))
                if name in self.ports:
                    await until(lambda: self._is_ready(name, process), 300)  # noqa: B023
            yield

    async def _is_ready(self, name, process):
        assert process.returncode is None, await process.communicate()
        with suppress(aiohttp.ClientError):
            async with aiohttp.request("GET", f"http://127.0.0.1:{self.ports[name]}/readyz") as response:
                return response.ok


@pytest.fixture
async def project(tmp_path):
    async with valkey(tmp_path / "valkey", port := server_port()):
        yield Project(tmp_path, port)


async def test_it_runs_without_preparation_and_again_without_its_invitations(project):
    async with project.up("relay"):
        for _ in range(2):
            await project.run("invite")
            async with project.up("peer-a", "peer-b", "echo"):
                assert '"hello"' in await project.run("ask")
            for file in (project.folder / "invitations").iterdir():
                file.unlink()


async def test_a_volume_of_the_earlier_file_keeps_its_twins_and_messages(project, tmp_path):
    variables = {f"RMB_MNEMONIC_{site}": mnemonic_of(os.urandom(16)) for site in "AB"}
    project.release, project.variables = first_release(tmp_path / "earlier", EARLIER), variables
    project.text = subprocess.check_output(["git", "show", f"{EARLIER}:docker-compose.yml"], cwd=ROOT, text=True)
    async with Redis(port=project.ports["valkey"], db=1) as redis:

        async def send(text, **more):
            request = {"cmd": "echo", "dst": 2, "json": text, "ret": "answers", "exp": 1800, **more}
            await redis.lpush("msgbus.system.local", json.dumps(request))

        async def is_at_the_relay():
            async with aiohttp.request("GET", f"http://127.0.0.1:{project.ports['relay']}/metrics") as response:
                return re.search(r"(?m)^relay_stored_messages [1-9]", await response.text())

        async with project.up("relay", "peer-a"):
            async with project.up("peer-b"):
                pass
            await send("at the relay")
            await until(is_at_the_relay, 300)
            await send("durable", keep=86400)
            await until(lambda: redis.llen("msgbus.system.local"), equals=0)
        await send("in the list")

        project.text, project.release, project.variables = TODAY, {}, {}
        async with project.up("relay"):
            await project.run("invite")
            assert re.search("data of twin 1, .* RMB_MNEMONIC", await project.run("peer-a", code=2))
            project.variables = variables
            async with project.up("peer-a", "peer-b", "echo"):
                await until(lambda: redis.llen("answers"), 300, equals=3)
            project.variables = {}
            async with project.up("peer-a", "peer-b", "echo"):
                assert '"hello"' in await project.run("ask")
        responses = sorted((one["json"], one["src"]) for one in map(json.loads, await redis.lrange("answers", 0, -1)))
        assert responses == [("at the relay", "2"), ("durable", "2"), ("in the list", "2")]
        assert json.loads(await redis.get(keys.OWN_RECORD))["id"] == 1
