"""The processes of the demo network, and their startup and shutdown order.

side A: Redis ── gateway ──┐
                           ├── relay (with the registry of twins)
side B: Redis ── gateway ──┘
          └── echo service
"""

import asyncio
import os
import shutil
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.commands.demo.part import LineListener, Part
from rmb_peer.commands.joining import STATUS_TOKEN
from rmb_peer.commands.shared.secret import read_secret, write_secret
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.protocol.secret import mnemonic_of
from rmb_peer.protocol.signatures import KeyType
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.processes.interpreter import PYTHON

READY_S_MAX = 120.0
"""Timeout for a process to become ready. Measured: about a second; more on a loaded machine."""

COMMAND = "echo"
"""The command that the echo service on side B handles."""

LOG_FLAGS = ("--log-format", "json", "-d")

MNEMONIC_ENTROPY_BYTES = 16  # 12 words (BIP-39)
_SIDES = ("a", "b")


@dataclass(frozen=True, slots=True)
class PartInfo:
    """The description of a demo process, for display.

    Attributes:
        name: such as `gateway-a`.
        pid: process id.
        address: the address that it listens on or connects to.
        twin: the twin id, for a gateway or bridge.
        purpose: a short description.
    """

    name: str
    pid: int
    address: str
    twin: int | None
    purpose: str


class Network:
    """The running demo network; `start_network` fills it in.

    Attributes:
        parts: all processes, in the order in which they started.
        redis_urls: the Redis of sides A and B.
        twins: the twin ids of sides A and B.
        relay_url: where gateways connect.
        secrets: the mnemonics of sides A and B.
        pages: status page URLs by process name.
        token_file: holds the password of those pages.
    """

    def __init__(self, listener: LineListener) -> None:
        self.parts: list[PartInfo] = []
        self.redis_urls: list[str] = []
        self.twins: list[int] = []
        self.relay_url = ""
        self.secrets: list[str] = []
        self.pages: dict[str, str] = {}
        self.token_file: Path | None = None
        self._listener = listener
        self._children: list[Part] = []

    async def first_death(self) -> Exception:
        """Wait until a child process exits, and return an exception that describes it.

        Redis servers are not watched, because they are restarted.
        """
        deaths = [asyncio.create_task(child.death()) for child in self._children]
        try:
            done, _ = await asyncio.wait(deaths, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in deaths:
                task.cancel()
        return done.pop().result()

    def kill(self) -> None:
        """Kill all child processes immediately; the Redis servers exit on their own."""
        for child in self._children:
            child.kill()

    async def add(
        self, stack: AsyncExitStack, name: str, arguments: list[str], folder: Path, secret: str | None = None
    ) -> Part:
        """Start one process of the demo and return its handle; closing `stack` stops it.

        `secret` is the mnemonic of its twin, if it has one.
        """
        part = await Part.start(name, arguments, folder, self._listener, secret)
        self._children.append(part)
        stack.push_async_callback(part.stop)
        return part


def token_flags(network: Network, folder: Path) -> list[str]:
    """Return the flags that give all status pages of `network` one password, which is kept in `folder`."""
    network.token_file = folder / STATUS_TOKEN
    with suppress(FileExistsError):
        write_secret(network.token_file, os.urandom(16).hex())
    return ["--status-token-file", str(network.token_file)]


async def start_network(
    stack: AsyncExitStack,
    network: Network,
    folder: Path,
    key_type: KeyType,
    keep_identities: bool,
    *,
    echo: bool = True,
    pages: bool = False,
) -> None:
    """Start all processes and wait until they are ready. Closing `stack` stops them in reverse order.

    Args:
        stack: receives each process's shutdown as soon as it runs, so that a failed start stops the earlier ones.
        network: filled in with the running processes.
        folder: the data directory.
        key_type: the key type of both gateways.
        keep_identities: store the mnemonics in `folder`, and reuse existing ones.
        echo: whether to run the echo service on side B.
        pages: whether the gateways serve status pages.

    Raises:
        PartFailed: a process died, or did not become ready.
        EmbeddedServerFailed: a Redis server did not start.
        OSError: `folder` cannot be used.
        BadSecret: a stored mnemonic is invalid.
    """
    network.secrets = secrets = _prepare(folder, keep_identities)
    for side in _SIDES:
        server = await start_store(stack, folder / f"valkey-{side}")
        network.redis_urls.append(server.url)
        network.parts.append(
            PartInfo(f"valkey-{side}", server.pid or 0, server.url, None, f"Redis of side {side.upper()}")
        )

    token = token_flags(network, folder)
    place = ["--listen", "127.0.0.1:0", "--data", str(folder / "relay")]
    relay = await network.add(stack, "relay", ["relay", *place, *token, *LOG_FLAGS], folder)
    address = _loopback((await relay.until("listening", READY_S_MAX)).fields["address"])
    network.relay_url = relay_url = f"ws://{address}"
    network.parts.append(PartInfo("relay", relay.pid, relay_url, None, "routes messages; hosts the registry of twins"))

    children = []
    for side, url, secret in zip(_SIDES, network.redis_urls, secrets, strict=True):
        arguments = ["rmb_peer", "--redis", url, "--relay", relay_url, "--key-type", key_type, *LOG_FLAGS]
        arguments += ["--http", "0", *token] if pages else []
        children.append(await network.add(stack, f"gateway-{side}", arguments, folder, secret))
    service = await add_echo(stack, network, folder) if echo else None

    events = ["now connected", *(["http listening"] if pages else [])]
    lines = await asyncio.gather(*(child.until(event, READY_S_MAX) for event in events for child in children))
    connected = lines[: len(children)]
    listening = lines[len(children) :]
    for side, child, line in zip(_SIDES, children, connected, strict=True):
        twin = int(line.fields["twin"])
        network.twins.append(twin)
        network.parts.append(PartInfo(f"gateway-{side}", child.pid, relay_url, twin, f"gateway of side {side.upper()}"))
    for side, line in zip(_SIDES, listening, strict=False):
        network.pages[f"gateway-{side}"] = f"http://{line.fields['address']}"
    network.pages["relay"] = relay_url.replace("ws://", "http://", 1)
    if service is not None:
        await until_serving(network, service)


async def add_echo(stack: AsyncExitStack, network: Network, folder: Path) -> Part:
    """Start the echo service on side B."""
    arguments = ["rmb_peer", "serve", COMMAND, "--redis", network.redis_urls[1], *LOG_FLAGS, "--", *_echo_program()]
    return await network.add(stack, COMMAND, arguments, folder)


async def until_serving(network: Network, service: Part) -> None:
    """Wait until the echo service is ready, and list it."""
    await service.until("serving", READY_S_MAX)
    purpose = f"handles `{COMMAND}` on side B by returning the payload"
    network.parts.append(PartInfo(COMMAND, service.pid, network.redis_urls[1], None, purpose))


async def start_store(stack: AsyncExitStack, folder: Path) -> EmbeddedValkey:
    """Start an embedded Redis and return it. Closing `stack` stops it.

    If this call is cancelled, the server is stopped as soon as it has started.
    """
    starting = asyncio.create_task(EmbeddedValkey.start(folder, port=0))
    try:
        server = await asyncio.shield(starting)
    except asyncio.CancelledError:
        await (await starting).stop()
        raise
    keeper = asyncio.create_task(server.keep_running())

    async def stop() -> None:
        await server.stop()
        await keeper

    stack.push_async_callback(stop)
    return server


def _prepare(folder: Path, keep_identities: bool) -> list[str]:
    """Create the data directory, and return the mnemonics of the demo's two gateways, A and B.

    With `keep_identities`, they are stored in `folder` and reused on later runs.
    """
    make_ignored_directory(folder)
    return [_secret(folder / f"gateway-{side}.mnemonic" if keep_identities else None) for side in _SIDES]


def _secret(path: Path | None) -> str:
    if path is not None and path.exists():
        return read_secret(None, path)
    secret = mnemonic_of(os.urandom(MNEMONIC_ENTROPY_BYTES))
    if path is not None:
        write_secret(path, secret)
    return secret


def _echo_program() -> list[str]:
    if shutil.which("cat"):
        return ["cat"]
    return [*PYTHON, "-c", "import shutil, sys; shutil.copyfileobj(sys.stdin.buffer, sys.stdout.buffer)"]


def _loopback(address: str) -> str:
    """Return `host:port` from a logged listen address, without the scheme."""
    return address.removeprefix("http://").rstrip("/")
