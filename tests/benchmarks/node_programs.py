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
NATS_PACKAGES = ("@nats-io/transport-node@3.4.0", "@nats-io/jetstream@3.4.0")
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
        packages = [*NATS_PACKAGES]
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

    @property
    def has_library(self) -> bool:
        return self._client == "rmb-peer"

    async def start_stored(self, way: str, near: str, far: str) -> Helper:
        """Start one program that sends at the first address and handles at the second: see `stored.mjs`."""
        return await self._run("stored.mjs", way, near, far, RECEIVER)

    async def start_nats(self, near: str, far: str) -> Helper:
        """Start a worker at one leaf node, and the caller at the other."""
        worker = await self._run("nats-worker.mjs", far, near, "echo")
        await worker.line()
        return await self._run("load.mjs", "./nats-client.mjs", near, RECEIVER, "echo")

    async def start_leaf_nodes(self, sync_interval: str) -> list[str]:
        """Start a hub and two leaf nodes with TLS between them, and return the URLs of the latter."""
        folder = self._folder / f"nats-{sync_interval}"
        folder.mkdir()
        certificate, key = issue(1).write(folder)
        authority = folder / "authority.pem"
        authority.write_bytes(authority_pem())
        address = f"127.0.0.1:{server_port()}"

        async def start(name: str, leafnodes: str) -> str:
            store = f'store_dir: "{folder / name / "jetstream"}", domain: {name}, sync_interval: "{sync_interval}"'
            server = nats_server(folder / name, f"leafnodes {{ {leafnodes} }}\njetstream {{ {store} }}")
            return (await self._stack.enter_async_context(server)).url

        await start("hub", f'listen: "{address}", tls {{ cert_file: "{certificate}", key_file: "{key}" }}')
        leaf = f'remotes: [{{ url: "tls://{address}", tls {{ ca_file: "{authority}" }} }}]'
        return [await start(name, leaf) for name in ("near", "far")]

    async def _run(self, file: str, *words: str, **variables: str) -> Helper:
        program = helper_command(file, "node", str(self._folder / file), *words, env=environment(**variables))
        return await self._stack.enter_async_context(program)
