"""The Node library or examples under load, and the same load through NATS.

The examples of releases without the library run as they are, except that the worker gets another command name and a
handler that returns its payload.
"""

import re
import shutil
from contextlib import AsyncExitStack
from pathlib import Path

from tests.benchmarks.helper import BenchmarkFailed, Helper, helper_command, output_of
from tests.benchmarks.readme_network import RECEIVER
from tests.support.certificates import authority_pem, issue
from tests.support.nats import nats_server
from tests.support.ports import server_port
from tests.support.processes import environment

WORKERS = 16
NATS_PACKAGE = "@nats-io/transport-node@3.4.0"
_NPM_FLAGS = ("--no-audit", "--ignore-scripts", "--prefer-offline")
_BUILD_OUTPUT = shutil.ignore_patterns("node_modules", "dist")
WORKER_CHANGES = {
    r"(?ms)^async function handle\(.*?^}": "const handle = async (job) => job;",
    r'const command = "upper";': "const command = process.env.COMMAND;",
}


def echo_worker(source: str) -> str:
    """Return the example worker with `WORKER_CHANGES`."""
    for pattern, replacement in WORKER_CHANGES.items():
        source, count = re.subn(pattern, replacement, source)
        if count != 1:
            raise BenchmarkFailed(f"expected one match of {pattern} in worker.mjs, found {count}")
    return source


class NodePrograms:
    """A copy of the Node examples in `folder`. Its processes end with the stack."""

    def __init__(self, stack: AsyncExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder
        self._client = "./client.mjs"
        self._workers = "workers.mjs"

    async def install(self, examples: Path) -> None:
        if not shutil.which("npm"):
            raise BenchmarkFailed("install Node and npm, or choose --parts python")
        shutil.copytree(Path(__file__).with_name("node"), self._folder)
        packages = [NATS_PACKAGE]
        if (library := examples / "../clients/node").exists():
            packages.append(await self._use_library(library))
        else:
            self._use_examples(examples / "node")
        await output_of("npm install", "npm", "install", "--prefix", str(self._folder), *_NPM_FLAGS, *packages)

    async def _use_library(self, library: Path) -> str:
        """Build a copy of the library, and return its path."""
        copy = str(shutil.copytree(library, self._folder / "library", ignore=_BUILD_OUTPUT))
        await output_of("npm ci", "npm", "ci", "--prefix", copy, *_NPM_FLAGS)
        await output_of("the library's build", "npm", "run", "--prefix", copy, "build")
        self._client = "rmb-peer"
        self._workers = "library-workers.mjs"
        return copy

    def _use_examples(self, examples: Path) -> None:
        shutil.copytree(examples, self._folder, ignore=_BUILD_OUTPUT, dirs_exist_ok=True)
        worker = self._folder / "worker.mjs"
        worker.write_text(echo_worker(worker.read_text()))
        client = self._folder / "client.mjs"
        if "export class Client" not in (source := client.read_text()):
            client.write_text(source.partition("const [site,")[0] + "export { call };\n")
            self._client = "./pooled.mjs"

    async def start(
        self, command: str, caller_url: str, worker_url: str, count: int = WORKERS
    ) -> tuple[Helper, Helper]:
        """Start the workers and the caller."""
        workers = await self._run(self._workers, str(count), RMB_REDIS=worker_url, COMMAND=command)
        return workers, await self._run("load.mjs", self._client, caller_url, RECEIVER, command)

    async def start_nats(self) -> Helper:
        """Start a hub and two leaf nodes with TLS between them, a worker at one, and the caller at the other."""
        certificate, key = issue(1).write(self._folder)
        authority = self._folder / "authority.pem"
        authority.write_bytes(authority_pem())
        address = f"127.0.0.1:{server_port()}"
        leaf = f'remotes: [{{ url: "tls://{address}", tls {{ ca_file: "{authority}" }} }}]'
        await self._nats("hub", f'listen: "{address}", tls {{ cert_file: "{certificate}", key_file: "{key}" }}')
        near, far = [await self._nats(name, leaf) for name in ("near", "far")]
        worker = await self._run("nats-worker.mjs", far, near, "echo")
        await worker.line()
        return await self._run("load.mjs", "./nats-client.mjs", near, RECEIVER, "echo")

    async def _nats(self, name: str, leafnodes: str) -> str:
        server = nats_server(self._folder / name, f"leafnodes {{ {leafnodes} }}", domain=name)
        return (await self._stack.enter_async_context(server)).url

    async def _run(self, file: str, *words: str, **variables: str) -> Helper:
        program = helper_command(file, "node", str(self._folder / file), *words, env=environment(**variables))
        return await self._stack.enter_async_context(program)
