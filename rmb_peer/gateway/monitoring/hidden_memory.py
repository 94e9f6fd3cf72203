"""The problems of an own Redis that hides its memory limit or eviction policy."""

import math
import time
from collections.abc import Iterator

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.fact_reader import FactReader
from rmb_peer.store.facts import Safety, ServerFacts
from rmb_peer.store.full import REREAD_S, Call


class HiddenMemory:
    """Only the gateway knows its settings, so it publishes these. `status` reads the others from Redis itself."""

    def __init__(self, call: Call, reader: FactReader) -> None:
        self._call = call
        self._reader = reader
        self._problems: list[Problem] = []
        self._due_s = -math.inf

    async def refresh(self) -> None:
        """Read the facts. Under a hidden policy, any call may find an eviction; other servers are asked seldom."""
        if time.monotonic() >= self._due_s:
            facts = await self._reader.read(self._call)
            self._problems = list(_problems_of(facts))
            if facts.as_reported.policy is not None:
                self._due_s = time.monotonic() + REREAD_S

    def problems(self) -> list[Problem]:
        """Return what the last `refresh` has found."""
        return self._problems


def _problems_of(facts: ServerFacts) -> Iterator[Problem]:
    if unknown := facts.unknown_memory("Redis"):
        yield unknown
    if (warning := facts.eviction_warning()) and facts.as_reported.eviction is not Safety.UNSAFE:
        yield Problem("store_unsuitable", Severity.ERROR, *f"Redis {warning}".split(": ", 1))
