"""Judges this site's calls to partners' sites, whose own problems reach only another operator.

Only what such a site itself returns counts, so one that is switched off raises nothing. A command counts once it has
succeeded there, so a typo raises nothing either.
"""

import asyncio
from collections.abc import Callable, Iterator

import orjson

from rmb_peer.gateway.monitoring.command_calls import COMMANDS_MAX
from rmb_peer.monitoring.failure_run import FailureRun
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.protocol.names import BUILTIN_PREFIX
from rmb_peer.queues import keys
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.problems import Problem, Severity

SAVE_EVERY_S = 5.0

_REMEDY = "ask the partner to check its service and its `allow` rule; one success ends this"


class PartnerCalls:
    """The consecutive failures of each command at each partner's site."""

    def __init__(
        self, store: RetryingStore, name_of: Callable[[int], str | None], wall_clock: Callable[[], float]
    ) -> None:
        self._store = store
        self._name_of = name_of
        self._wall_clock = wall_clock
        self._runs: Lru[tuple[int, str], FailureRun] = Lru(COMMANDS_MAX)
        self._saved = self._dump()

    def responded(self, twin: int, request: PendingRequest, code: int | None) -> None:
        """Count a response of a partner's site. `code` is that of an error."""
        if request.stream or request.command.startswith(BUILTIN_PREFIX):  # a stream's success does not come here
            return
        if code is None:
            self._runs.put((twin, request.command), FailureRun())
        elif (run := self._runs.get((twin, request.command))) is not None:
            now_s = self._wall_clock()
            has_failed = code == NotAllowed.code or 500 <= code <= 599
            run.add(now_s, now_s, f"error {code}" if has_failed else None)

    def problems(self) -> Iterator[Problem]:
        """Yield the commands whose calls keep failing."""
        for (twin, command), run in self._runs.items():
            if run.is_reported(self._wall_clock()):
                site = self._name_of(twin) or twin
                cause = f"The last {run.in_a_row} calls of {command!r} at {site} have failed. The latest: {run.why}"
                yield Problem("calls_failing", Severity.ERROR, cause, _REMEDY, f"{site}:{command}")

    async def load(self) -> None:
        """Continue with the state of the last run."""
        self._saved = await self._store.call(("GET", keys.PARTNER_CALLS)) or self._saved
        for twin, command, fields in orjson.loads(self._saved):
            self._runs.put((twin, command), FailureRun(*fields))

    async def run(self) -> None:
        """Save the changes until cancelled."""
        while True:
            await asyncio.sleep(SAVE_EVERY_S)
            if (dumped := self._dump()) != self._saved:
                self._saved = dumped
                await self._store.call(("SET", keys.PARTNER_CALLS, dumped))

    def _dump(self) -> bytes:
        return orjson.dumps(sorted((twin, command, run.saved()) for (twin, command), run in self._runs.items()))
