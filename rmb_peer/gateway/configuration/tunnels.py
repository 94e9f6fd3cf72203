"""The gateway's side of `rmb-peer tunnels`: keeps its reports for the status, and follows its reloads."""

import asyncio
import secrets
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

from redis.asyncio import Redis

from rmb_peer.connections.channels import REDIS_S_MAX
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.configuration.reloads import RELOAD_REMEDY, Reloads
from rmb_peer.runtime.configuration.tunnel_tables import SERVE
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.tunnel_reports import STARTING, Question, Report, Verdict
from rmb_peer.store.library import AWAY

CHECK_S = 3.0
ASK_S = 6.0
SILENCE_S = 15.0
"""Seconds between the checks of a process, after which it is asked to repeat its report, and after which it is gone."""

PROCESSES_MAX = 8
PAUSE_S = 0.1
"""Limits on the kept reports of untrusted programs, and on how often the file is read and the status written."""

NO_PROCESS = "`rmb-peer tunnels` is not running, or does not reach this gateway"


class Tunnels:
    """Any local program can send a report, so none has a rule: the tables come only from the gateway's own file.

    Attributes:
        read: returns the settings that this file has now, or raises `LocalError`.
        on_change: called when `serves` may have new results.
        is_trusted: returns whether a program has shown that its login is not an application's.
        allowed_as: returns the words of a command's table that let a twin call it; `None` while that is unknown.
    """

    def __init__(
        self,
        reloads: Reloads[GatewayConfig],
        unresolved: Callable[[], dict[str, str]],
        *,
        read: Callable[[], GatewayConfig],
        on_change: Callable[[], None],
        allowed_as: Callable[[int, str], list[str] | None],
    ) -> None:
        """`unresolved` returns the reason for each site name in the settings that has no twin id."""
        self.read = read
        self.on_change = on_change
        self.is_trusted: Callable[[Hashable], bool] = lambda _: False
        self.allowed_as = allowed_as
        self._compared: set[str] = set()
        """The reported digests that have been compared with the file."""
        self._last_unresolved: dict[str, str] = {}
        self._reloads = reloads
        self._unresolved = unresolved
        self._reports: dict[Hashable, tuple[Report, float]] = {}
        self._changed = asyncio.Event()
        self._failure = ""
        self._loaded = reloads.config.tables.digest, secrets.token_hex(8)

    def reloaded(self) -> None:
        """Tell the processes that the operator has reloaded the gateway."""
        self._loaded = self._reloads.config.tables.digest, secrets.token_hex(8)
        self._changed.set()

    def names_checked(self) -> None:
        """Have the status written at once if other site names are unresolved than before."""
        if self._unresolved() != self._last_unresolved:
            self._last_unresolved = self._unresolved()
            self._changed.set()

    def serves(self, command: str) -> bool:
        """Return whether a process has an entry for a command, even one that only finishes its connections."""
        name = f"{SERVE} {command}"
        return any(name in report.states or name in report.finishing for report, _ in self._reports.values())

    def is_down(self, command: str) -> bool:
        """Return whether a command has a table whose entry is not running, which `status` reports as a problem."""
        name = f"{SERVE} {command}"
        is_running = any(not one.stopping and one.states.get(name) == "" for one, _ in self._reports.values())
        return not is_running and name in self._reloads.config.tables.names

    def on_report(self, program: Hashable, data: bytes) -> None:
        """Keep a program's report; without bytes, forget it. Raise `ValueError` if it is malformed."""
        report = Report.decode(data) if data else None
        if report != self._reports.pop(program, (None, 0))[0]:
            self._changed.set()
        if report is not None and (self.is_trusted(program) or not self._is_full()):
            self._reports[program] = report, time.monotonic()
        self.on_change()

    def answer(self, data: bytes) -> bytes:
        """Return the verdict on a question; no bytes if it must be asked again. Raise `ValueError` if malformed."""
        question = Question.decode(data)
        tables = self._reloads.config.tables
        if question.digest != tables.digest and question.digest not in self._compared:
            return b""
        words = self.allowed_as(question.twin, question.command) if question.command in dict(tables.allow) else []
        return b"" if words is None else Verdict(question.id, *self._loaded, words).encode()

    async def run(self, redis: Redis, publish: Callable[[], None]) -> None:
        """Follow the reports until cancelled, and then close `redis`. `publish` has the status written at once."""
        try:
            while True:
                if await is_set_within(self._changed, CHECK_S if self._reports else None):
                    self._changed.clear()
                    self._follow()
                    publish()
                    await asyncio.sleep(PAUSE_S)
                if self._reports:
                    await self._check(redis)
        finally:
            self._reports.clear()
            await redis.aclose()

    def status(self) -> dict[str, Any]:
        """Return the field `tunnels` of the gateway's status."""
        tables = self._reloads.config.tables
        now_s = time.monotonic()
        reports = [report for report, _ in self._reports.values() if not report.stopping]
        missing = "`rmb-peer tunnels` has not loaded it" if reports else NO_PROCESS
        entries = {
            name: min((report.states[name] for report in reports if name in report.states), default=missing)
            for name in (*tables.names, *(name for report in reports for name in report.states))
        }
        return {
            "entries": entries,
            "problems": [{"text": text, "advice": advice} for text, advice in self._problems(entries, reports)],
            "commands": [command for command, _ in tables.allow],
            "answers": True,
            "loaded": self._loaded,
            "heard": [report.client_name for report, at_s in self._reports.values() if now_s - at_s < ASK_S],
        }

    def _is_full(self) -> bool:
        return sum(not self.is_trusted(program) for program in self._reports) >= PROCESSES_MAX

    def _problems(self, entries: dict[str, str], reports: list[Report]) -> Iterator[tuple[str, str]]:
        tables = self._reloads.config.tables
        unresolved = self._unresolved()
        for site in sorted(unresolved.keys() & {*tables.sites, *(word for _, words in tables.allow for word in words)}):
            text = f"A table names the site {site}, which is not resolved: {unresolved[site]}"
            yield text, "correct the name and reload, or let that site join"
        if self._is_full():
            text = f"{PROCESSES_MAX} applications report as `rmb-peer tunnels`, so their further reports are ignored"
            yield text, "stop some of them"
        if entries and not reports:
            advice = "start it with this site's settings, or run `rmb-peer service install tunnels`"
            yield f"No entry is running: {NO_PROCESS}", advice
            return
        for failure in {report.failure for report in reports} - {""}:
            yield f"`rmb-peer tunnels` has rejected the changed settings: {failure}", RELOAD_REMEDY
        if any(report.digest != tables.digest for report in reports):
            text = (
                "The gateway and `rmb-peer tunnels` have different tables or rules, so a caller must be allowed by both"
            )
            yield (
                ": ".join(filter(None, (text, self._failure))),
                "give both the same valid file, and reload the gateway",
            )
        for name, cause in entries.items():
            if cause == STARTING:
                yield f"The entry `{name}` is starting", "wait: a changed program starts after the old one's requests"
            elif cause:
                yield f"The entry `{name}` is not running: {cause}", "remove that cause, or change its table and reload"

    def _follow(self) -> None:
        """Reload if a process runs just the file's tables and rules, and they are new or the last reload failed."""
        self._failure = ""
        old = self._reloads.config
        wanted = {report.digest for report, _ in self._reports.values()}
        self._compared = set(wanted)
        if not self._reloads.failure:
            wanted.discard(old.tables.digest)
        try:
            if not wanted or (new := self.read()).tables.digest not in wanted:
                return
            is_same = replace(old, tables=new.tables) == new and old.own_sites_default == new.own_sites_default
            # Tables come last. A file without any may be half written, and any program can report its digest.
            if new.tables.names or is_same:
                self._reloads.reload(lambda: new)
        except LocalError as error:
            self._failure = without_wire_prefix(str(error))

    async def _check(self, redis: Redis) -> None:
        """Forget the processes that have died or hang. Unlike a heartbeat, a connection's name costs no disk write."""
        active = set()
        with suppress(*AWAY):  # where CLIENT is denied, the processes repeat their reports
            async with asyncio.timeout(REDIS_S_MAX):
                active = {one.get("name") for one in await redis.client_list() if int(one.get("idle", 0)) <= CHECK_S}
        for program, (report, at_s) in list(self._reports.items()):
            if report.client_name in active:
                self._reports[program] = report, time.monotonic()
            elif time.monotonic() - at_s > SILENCE_S:
                self.on_report(program, b"")
