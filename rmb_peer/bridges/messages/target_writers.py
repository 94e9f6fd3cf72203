"""Lets the subscriptions that feed one queue tell each other that it was restored.

A queue removes the message by which a subscription would notice a restore. Once others have written past the former
end, no evidence is left. So after each reconnection, the first subscription checks for all of them before any writes.
"""

import asyncio
import json
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.stream import StreamFacts, stream_facts
from rmb_peer.bridges.state.positions import Positions


@dataclass
class _Checks:
    """What the subscriptions of one store share: for each queue, its connection and creation time at the last check."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    done: dict[str, object] = field(default_factory=dict)


_CHECKS: WeakValueDictionary[int, _Checks] = WeakValueDictionary()


class TargetWriters:
    """One subscription's access to the lists of writers. `name` is the name of its saved progress."""

    def __init__(self, positions: Positions, name: str, connection: NatsConnection) -> None:
        self._positions = positions
        self._name = name
        self._connection = connection
        self._checks = _CHECKS.setdefault(id(positions), _Checks())
        self._joined: set[str] = set()

    async def tell_others(self, facts: StreamFacts) -> None:
        """Join the writers of a queue, and note whose last message is beyond its end."""
        target = facts.name
        state = await self._connection.client(), facts.incarnation_ns
        positions = self._positions
        async with self._checks.lock:
            if target in self._joined and self._checks.done.get(target) == state:
                return
            names = json.loads(await positions.load(f"writers {target}") or "[]")
            if self._name not in names:
                await positions.save(f"writers {target}", json.dumps([*names, self._name]))
            self._joined.add(target)
            if self._checks.done.get(target) == state:
                return
            saved = {name: Progress.from_text(await positions.load(name)) for name in names}
            facts = await stream_facts(self._connection, target)  # afterwards, because the others may be writing
            for name, progress in saved.items():
                if progress.written.get(target, 0) > facts.last:
                    await positions.save(f"lost {target} {name}", _last_message(progress, target))
            self._checks.done[target] = state

    async def unknown_through(self, target: StreamFacts, progress: Progress) -> int:
        """Return up to which sequence `target` may have had writers whose positions are lost.

        That is its end when this store first saw it, or was restored. `as_restored` marks the value like a position.
        """
        name = f"known {target.name}"
        saved = json.loads(await self._positions.load(name) or "{}")
        if not saved or "restored" in saved:
            is_upgraded = not saved and target.name in progress.written and not progress.is_restored
            saved = {"position": 0 if is_upgraded else target.last}
            await self._positions.save(name, json.dumps(saved))
        return int(saved["position"])

    async def was_told(self, target: str, progress: Progress) -> bool:
        """Return whether another subscription has found that `target` lost this subscription's last message."""
        return await self._positions.load(f"lost {target} {self._name}") == _last_message(progress, target)


def _last_message(progress: Progress, target: str) -> str:
    return f"{progress.written[target]} {progress.written_ns.get(target, 0)} {progress.generation}"
