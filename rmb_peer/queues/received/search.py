"""The gateway's searches of the places where received requests wait or run.

Redis lists have no index, so a search reads every entry. It does so in short steps with pauses. Requests that nobody
looks for therefore need no bookkeeping.
"""

import asyncio
import json
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from typing import Generic, TypeVar

from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.leasing.janitor import LEASES_MAX
from rmb_peer.queues.leasing.leases import parse_lease
from rmb_peer.queues.received.formats import State, twin_of
from rmb_peer.queues.received.places import LATER, places
from rmb_peer.queues.scripts import lua
from rmb_peer.store.script import Script

STEP_ENTRIES = 250
STEP_BYTES = 1024 * 1024
"""Limits of one search step. A step ends with the entry that exceeds the byte limit."""

PAUSE_FACTOR = 3
"""The pause after a search step, as a multiple of its duration. Searches thus use a quarter of Redis's time."""

PAUSE_S_MAX = 0.5
"""Maximum pause; a step also takes long while Redis is unavailable."""

FIND_ENTRIES = 200
"""The entries that one step of `OwedSearch` reads."""

F = TypeVar("F")


def search_script(name: str) -> Script:
    """Return the search for the requests that the Lua file `name` selects."""
    return Script(lua(name), (keys.PROBE,), (STEP_ENTRIES, STEP_BYTES))


class ListSearch(ABC, Generic[F]):
    """A paced search of the places where requests wait or run. `found` is passed on to each step."""

    def __init__(self, store: RetryingStore) -> None:
        self._store = store
        self._turn = asyncio.Lock()

    @abstractmethod
    async def _step(self, at: int, place: tuple[str, ...], found: F) -> int:
        """Run the script once from the index `at`, and return the next index."""

    async def remove(self, command: str | None, found: F, wanted: Callable[[], bool]) -> None:
        """Remove the selected requests of a command, for as long as `wanted` returns true.

        The places are searched in the order in which a request moves through them, so one that moves is still found.
        Without a command, no service's list is searched.
        """
        await self._search_leases(command, found, wanted)
        await self._search(("later",) if command is None else ("later", command), found, wanted)
        if command is not None:
            await self._search(("list", keys.command_list(command)), found, wanted)
            await self._search_leases(command, found, wanted)

    async def remove_everywhere(self, found: F) -> None:
        """Remove the selected requests of all commands."""
        await self.remove(None, found, lambda: True)
        for name in await places(self._store.call_words, [State.LISTED]):
            await self._search(("list", name), found, lambda: True)
        await self._search_leases(None, found, lambda: True)

    async def _search_leases(self, command: str | None, found: F, wanted: Callable[[], bool]) -> None:
        if not wanted():
            return
        async with self._turn:
            began_s = time.monotonic()
            members = await self._store.call(("SRANDMEMBER", keys.LEASES, LEASES_MAX))
            leases = (parse_lease(member.decode(errors="replace")) for member in members)
            names = [lease.list_name for lease in leases if lease is not None and command in (None, lease.command)]
            await pause_after(began_s)
        for first in range(0, len(names), STEP_ENTRIES):
            await self._search(("leases", *names[first : first + STEP_ENTRIES]), found, wanted)

    async def _search(self, place: tuple[str, ...], found: F, wanted: Callable[[], bool]) -> None:
        at = 0
        while at >= 0 and wanted():
            at = await self._paced_step(at, place, found)

    async def _paced_step(self, at: int, place: tuple[str, ...], found: F) -> int:
        async with self._turn:
            began_s = time.monotonic()
            at = await self._step(at, place, found)
            await pause_after(began_s)
        return at


class OwedSearch:
    """Finds the durable messages that are owed a report. Each method gets their commands by their names."""

    def __init__(self, store: RetryingStore) -> None:
        self._store = store
        self._script = Script(lua("untaken.lua"), ())

    async def held(self, commands: Mapping[str, str]) -> set[str]:
        """Return those that a worker has, or will get."""
        states = State.LEASED, *LATER, State.OVERDUE  # last, because a worker may move a request there meanwhile
        names = await places(self._store.call_words, states, set(commands.values()))
        return await self._find(dict.fromkeys(names, commands), remove=False)

    async def untaken(self, commands: Mapping[str, str], *, remove: bool) -> set[str]:
        """Return those that no worker has taken from their lists. With `remove`, they end as expired."""
        by_place = defaultdict[str, list[str]](list)
        for name, command in commands.items():
            by_place[keys.command_list(command)].append(name)
        overdue = {keys.OVERDUE: list(commands)} if commands else {}
        return await self._find(by_place | overdue, remove=remove)  # last, because requests move there

    async def _find(self, by_place: Mapping[str, Collection[str]], *, remove: bool) -> set[str]:
        present = set[str]()
        for place, wanted in by_place.items():
            at = 1  # from the head, where a concurrent push or pop cannot make the scan skip an entry
            while at:
                arguments = (place, at - 1, FIND_ENTRIES, "remove" if remove else "", *wanted)
                at, *found = await self._store.run(self._script, arguments)
                present.update(name.decode() for name in found)
        return present


class DeniedSearch:
    """Ends the scheduled messages of the calls that `is_denied`, which gets a twin and a command."""

    def __init__(self, store: RetryingStore, is_denied: Callable[[int, str], bool]) -> None:
        self._store = store
        self._is_denied = is_denied
        self._script = search_script("denied_search.lua")

    async def step(self, at: int) -> int:
        """Read one part of the retry set, remove what is denied there, and return the index to continue at, or -1."""
        began_s = time.monotonic()
        following, *found = await self._store.run(self._script, (at, "later", "{}"))
        calls = [raw.decode(errors="replace") for raw in found]
        if denied := {call: True for call in calls if self._is_denied(twin_of(call), call.partition(" ")[2])}:
            following, *_ = await self._store.run(self._script, (at, "later", json.dumps(denied)))
        await pause_after(began_s)
        return int(following)


async def pause_after(began_s: float) -> None:
    """Sleep in proportion to the work that began at the monotonic time `began_s`."""
    await asyncio.sleep(min(PAUSE_S_MAX, PAUSE_FACTOR * (time.monotonic() - began_s)))
