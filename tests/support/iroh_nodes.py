"""Members of a swarm of iroh-gossip as processes: `rmb-peer topic join`, and the program in tests/direct/rust_node."""

import asyncio
import sys
import time
from asyncio.subprocess import PIPE, STDOUT
from collections.abc import Callable
from contextlib import AsyncExitStack

from rmb_peer.gossip.iroh_topic import read_ticket
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.processes import background
from tests.support.programs import Site
from tests.support.topics import DIRECT
from tests.support.waiting import PATIENCE_S

RUST_NODE_VARIABLE = "RMB_RUST_GOSSIP_NODE"
"""Names the Rust program, built."""

SETTLED_S = 2.0
"""A join goes on from node to node, and nothing reports its end. iroh-gossip gives each step half a second."""


class Node:
    """A process and what it has printed."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.ticket = ""
        self.neighbors: set[str] = set()
        self.changed_s = time.monotonic()
        self.heard: list[str] = []
        self.other: list[str] = []

    async def read(self) -> None:
        async for line in self.process.stdout:
            match line.decode().strip().split(" ", 2):
                case ["heard", *words]:
                    self.heard.append(" ".join(words))
                case ["up", peer] | ["neighbor", "up:", peer]:
                    self.neighbors.add(peer)
                    self.changed_s = time.monotonic()
                case ["down", peer] | ["neighbor", "down:", peer]:
                    self.neighbors.discard(peer)
                    self.changed_s = time.monotonic()
                case ["ticket", ticket] | [ticket] if len(ticket) > 100:
                    self.ticket = ticket
                case _:
                    self.other.append(line.decode())

    def say(self, *texts: str) -> None:
        self.process.stdin.write("".join(f"{text}\n" for text in texts).encode())

    async def until(self, condition: Callable[["Node"], object]) -> None:
        until_s = asyncio.get_running_loop().time() + PATIENCE_S
        while not condition(self):
            in_time = asyncio.get_running_loop().time() < until_s and self.process.returncode is None
            assert in_time, (len(self.heard), self.neighbors, self.other)
            await asyncio.sleep(0.02)


def is_one_swarm(nodes: list[Node]) -> bool:
    """Return whether links that both ends report connect all nodes."""
    names = {node: read_ticket(node.ticket)[1][0].key.hex() for node in nodes}
    reached = nodes[:1]
    for one in reached:
        linked = [other for other in nodes if names[other] in one.neighbors and names[one] in other.neighbors]
        reached += [other for other in linked if other not in reached]
    return len(reached) == len(nodes)


def has_settled(nodes: list[Node]) -> bool:
    return is_one_swarm(nodes) and all(time.monotonic() > node.changed_s + SETTLED_S for node in nodes)


async def start_node(stack: AsyncExitStack, *words: str) -> Node:
    """Run until the stack is closed."""
    node = Node(await asyncio.create_subprocess_exec(*words, stdin=PIPE, stdout=PIPE, stderr=STDOUT))
    await stack.enter_async_context(background(node.process))
    stack.push_async_callback(end_tasks, [asyncio.create_task(node.read())])
    await node.until(lambda node: node.ticket)
    return node


async def start_join(stack: AsyncExitStack, place: Site, topic: str, *flags: str) -> Node:
    """`rmb-peer topic join` beside a gateway."""
    command = (sys.executable, "-m", "rmb_peer", "topic", "join", topic)
    return await start_node(stack, *command, "--redis", place.store.url, *DIRECT, *flags)
