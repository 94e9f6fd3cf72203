"""Files of px clusters on loopback, and a member inside the test's own process."""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

from rmb_peer.px.api.socket_client import Gap, connected
from rmb_peer.px.commands.bootstrap import make_cluster
from rmb_peer.px.node import Node
from rmb_peer.px.settings import read_settings
from tests.support.ports import server_port
from tests.support.waiting import until


@contextmanager
def cluster_files(names: Sequence[str] = ("alpha",), **log: Any) -> Iterator[list[Path]]:
    """A configuration file for each name, in a folder whose path is short enough for sockets."""
    with tempfile.TemporaryDirectory(prefix="px") as folder:
        members = [f"{name}=127.0.0.1:{server_port()}" for name in names]
        quick = {"beat_ms": 20} if len(names) == 1 else {}
        yield make_cluster(Path(folder) / "c", members, {"carrier": "tcp", "in": [], "out": "none", **quick, **log})


@asynccontextmanager
async def member(config: Path) -> AsyncIterator[Node]:
    """A member that runs for as long as the block."""
    node = Node(read_settings(config))
    running = asyncio.create_task(node.run())
    try:
        yield node
    finally:
        node.stop()
        await running


async def history_is_cut(config: Path) -> bool:
    """Whether a member that runs has dropped its first message."""
    socket_path = read_settings(config).socket
    await until(socket_path.exists)
    async with connected(socket_path) as line:
        if not (await line.status())["number"]:
            return False
        line.follow(1)
        return isinstance((await line.followed())[0], Gap)
