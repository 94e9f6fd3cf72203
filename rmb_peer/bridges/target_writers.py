"""Lets the subscriptions that feed one queue tell each other that it was restored.

A queue removes the message by which a subscription would notice a restore. Once others have written past the former
end, no evidence is left. So each subscription checks for all of them before it writes.
"""

import asyncio
import json
from weakref import WeakValueDictionary

from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.stream import stream_facts
from rmb_peer.bridges.positions import Positions

_JOINING: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()


class TargetWriters:
    """One subscription's access to the lists of writers. `name` is the name of its saved progress."""

    def __init__(self, positions: Positions, name: str, connection: NatsConnection) -> None:
        self._positions = positions
        self._name = name
        self._connection = connection
        self._checked_with: dict[str, object] = {}

    async def tell_others(self, target: str) -> None:
        """Join the writers of `target`, and note whose last message is beyond its end. Once for each connection."""
        client = await self._connection.client()
        if self._checked_with.get(target) is client:
            return
        positions = self._positions
        async with _JOINING.setdefault(id(positions), asyncio.Lock()):
            names = json.loads(await positions.load(f"writers {target}") or "[]")
            if self._name not in names:
                await positions.save(f"writers {target}", json.dumps([*names, self._name]))
        saved = {name: Progress.from_text(await positions.load(name)) for name in names if name != self._name}
        facts = await stream_facts(self._connection, target)  # afterwards, because the others may be writing
        for name, progress in saved.items():
            if progress.written.get(target, 0) > facts.last:
                await positions.save(f"lost {target} {name}", _last_message(progress, target))
        self._checked_with[target] = client

    async def was_told(self, target: str, progress: Progress) -> bool:
        """Return whether another subscription has found that `target` lost this subscription's last message."""
        return await self._positions.load(f"lost {target} {self._name}") == _last_message(progress, target)


def _last_message(progress: Progress, target: str) -> str:
    return f"{progress.written[target]} {progress.written_ns.get(target, 0)} {progress.generation}"
