"""A local test network of one relay and two gateways, as started by `rmb-peer dev`.

It runs in its own thread, so tests can be synchronous or async.
"""

import asyncio
import threading
from concurrent.futures import Future
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from rmb_peer.commands.demo.network import Network, start_network
from rmb_peer.protocol.signatures import KEY_TYPES


@dataclass(frozen=True, slots=True)
class Side:
    """One gateway of the test network.

    Attributes:
        redis_url: the URL of the gateway's Redis.
        twin: the gateway's twin id.
    """

    redis_url: str
    twin: int


class TestNetwork:
    """A context manager that runs a local relay and two gateways.

    Attributes:
        a: the caller's gateway.
        b: the service's gateway.
        relay_url: the relay's URL, for additional gateways and direct clients.
    """

    __test__ = False  # stops pytest from collecting this class

    def __init__(self, folder: Path) -> None:
        """Configure the network, which starts on entry. `folder` is its data directory, created if needed."""
        self._folder = folder
        self._ready: Future[Network] = Future()
        self._thread = threading.Thread(target=self._run, name="rmb-network", daemon=True)
        self._loop: asyncio.AbstractEventLoop
        self._stop: asyncio.Event
        self.a: Side
        self.b: Side
        self.relay_url = ""

    def __enter__(self) -> Self:
        """Start the relay and gateways, and wait until both gateways are connected.

        Raises:
            PartFailed, EmbeddedServerFailed: a process did not start; the message includes its last output.
        """
        self._thread.start()
        network = self._ready.result()
        self.a, self.b = map(Side, network.redis_urls, network.twins)
        self.relay_url = network.relay_url
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the gateways and the relay."""
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    def _run(self) -> None:
        asyncio.run(self._serve())

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()
        network = Network(lambda _: None)
        try:
            async with AsyncExitStack() as stack:
                await start_network(stack, network, self._folder, KEY_TYPES[0], keep_identities=False, echo=False)
                self._ready.set_result(network)
                await self._stop.wait()
        except Exception as error:
            if self._ready.done():
                raise
            self._ready.set_exception(error)
