"""The faults in the memory and persistence settings of a relay's Redis server, alone or in a cluster."""

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.advice import PERSISTENCE_ADVICE
from rmb_peer.store.fact_reader import FactReader
from rmb_peer.store.facts import Safety, ServerFacts, StatedMemory
from rmb_peer.store.full import Call
from rmb_peer.store.redundancy import LastingFaults, unsafe_replicas

AT_ONCE = ("store_may_evict", "store_memory_unknown")
"""The codes that are reported without a wait, because no restart or failover causes them in passing."""


class ServerHealth(LastingFaults):
    """The lasting faults in the settings of a single server."""

    def __init__(self, call: Call, stated: StatedMemory) -> None:
        super().__init__()
        self._call = call
        self._reader = FactReader(stated)

    async def refresh(self) -> None:
        """Look for faults."""
        facts = await self._reader.read(self._call)
        self._note(await setting_faults("Redis", facts, self._reader, self._call))

    def _settle_s(self, problem: Problem) -> float:
        return 0 if problem.code in AT_ONCE else super()._settle_s(problem)


async def setting_faults(server: str, facts: ServerFacts, reader: FactReader, call: Call) -> list[Problem]:
    """Return the problems in a server's facts. `server` begins their causes."""
    found = []
    is_replica = facts.info.get("role") == "slave"
    if (warning := facts.eviction_warning()) and is_replica:
        found.append(unsafe_replicas(warning, f"{server}, once promoted,"))
    elif warning:
        found.append(Problem("store_may_evict", Severity.ERROR, *f"{server} {warning}".split(": ", 1)))
    if unknown := facts.unknown_memory(server):
        found.append(unknown)
    if facts.persistence is Safety.UNSAFE:
        # A hosted service that has no CONFIG at all offers replicas in place of an append-only file.
        is_replicated = is_replica or facts.number("connected_slaves")
        if not is_replicated or await reader.exists(call, "CONFIG", "GET", "appendonly"):
            cause = f"{server} has no append-only file, so a crash can lose its data"
            found.append(Problem("store_not_persistent", Severity.WARNING, cause, PERSISTENCE_ADVICE))
    return found
