"""The Node library under load, and the same load through NATS."""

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


class NodePrograms:
    """The Node programs, in `folder`. Its processes end with the stack."""

    def __init__(self, stack: AsyncExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder

    async def install(self, examples: Path) -> None:
        if not shutil.which("npm"):
            raise BenchmarkFailed("install Node and npm, or choose --parts python")
        shutil.copytree(Path(__file__).with_name("node"), self._folder)
        packages = [*NATS_PACKAGES, await self._build(examples / "../clients/node")]
        await output_of("npm install", "npm", "install", "--prefix", str(self._folder), *_NPM_FLAGS, *packages)

    async def _build(self, library: Path) -> str:
        """Build a copy of the library, and return its path."""
        copy = str(shutil.copytree(library, self._folder / "library", ignore=_BUILD_OUTPUT))
        await output_of("npm ci", "npm", "ci", "--prefix", copy, *_NPM_FLAGS)
        await output_of("the library's build", "npm", "run", "--prefix", copy, "build")
        return copy

    async def start(self, command: str, caller_url: str, worker_url: str) -> tuple[Helper, Helper]:
        """Start the workers and the caller."""
        workers = await self._run("library-workers.mjs", str(WORKERS), RMB_REDIS=worker_url, COMMAND=command)
        return workers, await self._run("load.mjs", "rmb-peer", caller_url, RECEIVER, command)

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
