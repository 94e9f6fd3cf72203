"""The steps that all rows share."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from tests.faults.backlogs.programs import Programs
from tests.faults.backlogs.records import MESSAGE_BYTES, message, violations
from tests.support.waiting import until

FEW = 3
ALL = 10**9


class Row(ABC):
    """One way in which messages wait.

    Attributes:
        authors: who sends. They share the backlog equally.
        absent: the program that is down while the backlog grows.
        is_ordered: whether each author's order is promised.
        reader_stops_with: a program without which the reader must not run.
    """

    authors: Sequence[str] = ("shop",)
    absent = "relay"
    is_ordered = True
    reader_stops_with = ""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.programs = Programs(AsyncExitStack(), folder)
        self.accepted: list[str] = []
        self._records = folder / "records"
        self._records.touch()
        self.be_quick_until(0)

    @abstractmethod
    async def set_up(self) -> None:
        """Start all programs. One of them is named `reader`."""

    @abstractmethod
    async def send(self, author: str, texts: list[str]) -> None:
        """Return when all these messages are accepted."""

    async def stop(self, name: str) -> None:
        if name == self.reader_stops_with:
            await self.programs["reader"].stop()
        await self.programs[name].stop()

    async def start(self, name: str) -> None:
        await self.programs[name].start()
        if name == self.reader_stops_with:
            await self.programs["reader"].start()

    async def build_backlog(self, count: int) -> None:
        await self.stop(self.absent)
        await self.send_from_each(count // len(self.authors))
        await self.start(self.absent)

    async def run(self, count: int, restarts_at: Sequence[float]) -> list[str]:
        """Return what went wrong. All programs restart whenever the reader has a fraction in `restarts_at`."""
        failures = []
        async with self.programs.stack:
            try:
                await self.set_up()
                await self._pass_messages(count, restarts_at)
            except Exception as error:  # noqa: BLE001 - the other rows go on
                failures.append(f"{type(error).__name__}: {error}")
            logs = self.folder.glob("*.log")
            failures += [f"{log.name} has a traceback" for log in logs if "Traceback" in log.read_text()]
        return failures + self.violations()

    def violations(self) -> list[str]:
        return violations(self.accepted, self._records.read_text().splitlines(), is_ordered=self.is_ordered)

    async def send_from_each(self, count: int) -> None:
        for author in self.authors:
            texts = [message(author, len(self.accepted) + offset) for offset in range(count)]
            await self.send(author, texts)
            self.accepted += texts

    def recorded(self) -> int:
        return self._records.stat().st_size // (MESSAGE_BYTES + 1)

    async def read_until(self, count: int) -> None:
        """Wait for so many records, for as long as the reader makes progress."""
        reader = self.programs["reader"]
        while (before := self.recorded()) < count:
            assert reader.runs, reader.last_words()
            try:
                await until(lambda: self.recorded() > before or not reader.runs, pause_s=0.05)
            except TimeoutError:
                raise TimeoutError(f"the reader gets nothing after {before} messages") from None

    async def _pass_messages(self, count: int, restarts_at: Sequence[float]) -> None:
        await self.send_from_each(1)
        await self.read_until(len(self.accepted))
        await self.build_backlog(count)
        for fraction in restarts_at:
            self.be_quick_until(int(fraction * count))
            await self.read_until(max(self.recorded(), int(fraction * count)) + FEW)
            await self._restart_each()
            await self.send_from_each(FEW)  # these must not overtake the backlog
        self.be_quick_until(ALL)
        await self.read_until(len(self.accepted))
        await self.send_from_each(1)  # a repeated message would come before these
        last = self.accepted[-len(self.authors) :]
        await until(lambda: all(text in self._records.read_text() for text in last))

    async def _restart_each(self) -> None:
        for name in self.programs:
            assert self.recorded() < len(self.accepted), f"no backlog is left for the restart of {name}"
            await self.stop(name)
            await self.start(name)
            await self.read_until(self.recorded() + 1)

    def be_quick_until(self, count: int) -> None:
        new = self.folder / "quick.new"
        new.write_text(str(count))
        new.replace(self.folder / "quick")
