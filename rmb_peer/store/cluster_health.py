"""Checks every server of a cluster: its replicas, eviction policy, persistence and moving slots."""

import asyncio
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace

from redis import exceptions

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.client import StoreClient
from rmb_peer.store.fact_reader import FactReader
from rmb_peer.store.facts import NOTHING_STATED, StatedMemory
from rmb_peer.store.full import Call, call_of
from rmb_peer.store.promotion import Replicas
from rmb_peer.store.redundancy import LastingFaults, unsafe_replicas
from rmb_peer.store.replicas import shard_warning
from rmb_peer.store.server_health import AT_ONCE, setting_faults
from rmb_peer.store.slots import Node, node_name, own_slots
from rmb_peer.store.topology import SILENT_S, Topology

STUCK_S = 60.0
"""Seconds for which one slot must be moving. Resharding moves one slot at a time, usually within a second."""

MOVES_MAX = 10
"""Maximum number of moving slots that are examined on one server."""

_FINISH_MOVE = "finish the move with `valkey-cli --cluster fix HOST:PORT`"
_RESTORE_SERVER = "start the server, and check `masterauth`; after removing a server, run CLUSTER FORGET on the others"
_REPLICA = re.compile(r"ip=([^,]+),port=(\d+)")


class ClusterHealth(LastingFaults):
    """The lasting faults of a cluster. What a server denies is unknown; one that is silent keeps its last faults."""

    def __init__(self, topology: Topology, stated: StatedMemory = NOTHING_STATED) -> None:
        super().__init__()
        self._topology = topology
        self._stated = stated
        self._found: dict[Node, list[Problem]] = {}
        self._readers: dict[Node, FactReader] = {}

    async def refresh(self) -> None:
        """Look for faults on all servers at once."""
        self._found = {node: self._found.get(node, []) for node in await self._topology.servers()}
        self._readers = {node: self._readers.get(node) or FactReader(self._stated) for node in self._found}
        await asyncio.gather(*map(self._check, self._found))
        self._note(problem for problems in self._found.values() for problem in problems)

    def _settle_s(self, problem: Problem) -> float:
        if problem.code == "slot_move_stuck":
            return STUCK_S
        return 0 if problem.code in AT_ONCE else super()._settle_s(problem)

    async def _check(self, node: Node) -> None:
        address = self._topology.address(node)
        client = StoreClient(replace(address, replicas=0), answer_s_max=SILENT_S)
        server = f"The Redis server {node_name(node)}"
        try:
            with suppress(exceptions.RedisError):
                self._found[node] = await _faults(server, self._readers[node], call_of(client), address.replicas)
        finally:
            await client.close()


async def _faults(server: str, reader: FactReader, call: Call, required: int) -> list[Problem]:
    facts = await reader.read(call)
    nodes = await reader.ask(call, "CLUSTER", "NODES") or b""
    found = await setting_faults(server, facts, reader, call)
    found += _replication(server, facts.info, nodes, required)
    found += _former_primaries(nodes)
    for slot in sorted(own_slots(nodes)[1])[:MOVES_MAX]:
        has_keys = await reader.ask(call, "CLUSTER", "COUNTKEYSINSLOT", slot)
        severity = Severity.ERROR if has_keys else Severity.WARNING
        found.append(Problem("slot_move_stuck", severity, f"{server} is still moving slot {slot}", _FINISH_MOVE))
    return found


def _replication(server: str, info: Mapping[str, str], nodes: bytes, required: int) -> Iterator[Problem]:
    seen = Replicas.of_shard(nodes)
    usable = min(seen.online, int(info.get("connected_slaves", seen.online)))
    if usable < seen.known:
        # Naming them makes each step of a rolling restart a fault of its own, which does not last.
        connected = {f"{host}:{port}" for host, port in _REPLICA.findall(" ".join(info.values()))}
        missing = [f"{at} (node {name})" for at, name in sorted(_own_replicas(nodes)) if at not in connected]
        cause = f"{server} has only {usable} of its {seen.known} replicas; it lacks {', '.join(missing) or 'one'}"
        yield Problem("replicas_missing", Severity.WARNING, cause, _RESTORE_SERVER)
    if required and (warning := shard_warning(usable, required)):  # some hosted clusters need no setting
        yield unsafe_replicas(warning, server)


def _own_replicas(nodes: bytes) -> list[tuple[str, str]]:
    """Return the address and id of each replica of the server that gave this reply to CLUSTER NODES."""
    rows = [line.split() for line in nodes.decode(errors="replace").splitlines()]
    own = [words[0] for words in rows if "myself" in words[2]]
    return [(words[1].partition("@")[0], words[0]) for words in rows if words[3] in own]


def _former_primaries(nodes: bytes) -> Iterator[Problem]:
    """Yield a warning for each failed primary that was replaced. It counts as a replica only once it returns."""
    rows = [line.split() for line in nodes.decode(errors="replace").splitlines()]
    if any("slave" in words[2] for words in rows):
        for _, address, flags, *rest in rows:
            if {"master", "fail"} <= set(flags.split(",")) and not rest[5:]:
                cause = f"The Redis server {address.partition('@')[0]} is down, so its shard lacks a replica"
                yield Problem("replicas_missing", Severity.WARNING, cause, _RESTORE_SERVER)
