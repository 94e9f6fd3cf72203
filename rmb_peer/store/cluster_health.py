"""Checks every server of a cluster: its replicas, eviction policy, persistence and moving slots."""

import asyncio
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from redis import exceptions

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.address import Command
from rmb_peer.store.advice import PERSISTENCE_ADVICE, eviction_problem
from rmb_peer.store.client import StoreClient
from rmb_peer.store.info import info_of
from rmb_peer.store.promotion import Replicas
from rmb_peer.store.redundancy import LastingFaults, unsafe_replicas
from rmb_peer.store.replicas import shard_warning
from rmb_peer.store.slots import Node, node_name, own_slots
from rmb_peer.store.topology import SILENT_S, Topology

STUCK_S = 60.0
"""Seconds for which one slot must be moving. Resharding moves one slot at a time, usually within a second."""

MOVES_MAX = 10
"""Maximum number of moving slots that are examined on one server."""

_FINISH_MOVE = "finish the move with `valkey-cli --cluster fix HOST:PORT`"
_RESTORE_SERVER = "start the server, and check `masterauth`; after removing a server, run CLUSTER FORGET on the others"
_SETTING = ("CONFIG", "GET", "appendonly")
_REPLICA = re.compile(r"ip=([^,]+),port=(\d+)")


class ClusterHealth(LastingFaults):
    """The lasting faults of a cluster. What a server denies is unknown; one that is silent keeps its last faults."""

    def __init__(self, topology: Topology) -> None:
        super().__init__()
        self._topology = topology
        self._found: dict[Node, list[Problem]] = {}
        self._denied: set[Command] = set()

    async def refresh(self) -> None:
        """Look for faults on all servers at once."""
        self._found = {node: self._found.get(node, []) for node in await self._topology.servers()}
        await asyncio.gather(*map(self._check, self._found))
        self._note(problem for problems in self._found.values() for problem in problems)

    def _settle_s(self, problem: Problem) -> float:
        return {"slot_move_stuck": STUCK_S, "store_may_evict": 0}.get(problem.code, super()._settle_s(problem))

    async def _check(self, node: Node) -> None:
        address = self._topology.address(node)
        client = StoreClient(replace(address, replicas=0), answer_s_max=SILENT_S)
        try:
            with suppress(exceptions.RedisError):
                self._found[node] = await self._faults(client, f"The Redis server {node_name(node)}", address.replicas)
        finally:
            await client.close()

    async def _faults(self, client: StoreClient, server: str, required: int) -> list[Problem]:
        info = info_of(await self._ask(client, ("INFO",)) or b"")
        nodes = await self._ask(client, ("CLUSTER", "NODES")) or b""
        found = [*_eviction(server, info), *_replication(server, info, nodes, required), *_former_primaries(nodes)]
        # A hosted service that has no CONFIG at all offers no append-only file either.
        if info.get("aof_enabled") == "0" and (await self._ask(client, _SETTING) or _SETTING in self._denied):
            cause = f"{server} has no append-only file, so a crash can lose its data"
            found.append(Problem("store_not_persistent", Severity.WARNING, cause, PERSISTENCE_ADVICE))
        for slot in sorted(own_slots(nodes)[1])[:MOVES_MAX]:
            has_keys = await self._ask(client, ("CLUSTER", "COUNTKEYSINSLOT", slot))
            severity = Severity.ERROR if has_keys else Severity.WARNING
            found.append(Problem("slot_move_stuck", severity, f"{server} is still moving slot {slot}", _FINISH_MOVE))
        return found

    async def _ask(self, client: StoreClient, command: Command) -> Any:
        """Return a command's reply; `None` if the server rejects it."""
        if command not in self._denied:
            try:
                return await client.call(command)
            except exceptions.ResponseError as error:
                if isinstance(error, exceptions.NoPermissionError):
                    self._denied.add(command)  # repeats would fill the ACL log
        return None


def _eviction(server: str, info: Mapping[str, str]) -> Iterator[Problem]:
    if warning := eviction_problem(info):
        if info.get("role") == "slave":
            yield unsafe_replicas(warning, f"{server}, once promoted,")
        else:
            yield Problem("store_may_evict", Severity.ERROR, *f"{server} {warning}".split(": ", 1))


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
