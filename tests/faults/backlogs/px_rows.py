"""A row for each output of px. Of three members, beta takes the messages, and alpha has the reader."""

import asyncio
import os
from functools import partial

from rmb_peer.px.commands.control import ControlConnection
from rmb_peer.px.settings import read_settings
from tests.faults.backlogs.row import Row
from tests.support.waiting import PATIENCE_S, until

BATCH = 50
"""Messages per commit. It is small, so that the backlog also has many slots."""


class PxRow(Row):
    """`out` is alpha's setting, and `reader_words` are the arguments of `px_reader`."""

    absent = "alpha"
    out = "none"
    reader_words: tuple[str, str]

    async def set_up(self) -> None:
        self.programs.add_px_members(self.out.format(folder=self.folder))
        self.programs.add_reader("px_reader", *self.reader_words)
        for name, program in self.programs.items():
            if not program.runs:
                await self.start(name)

    async def send(self, author: str, texts: list[str]) -> None:
        settings = read_settings(self.folder / "px" / "beta.json")
        requests = [{"id": author, "seq": seq, "data": text} for seq, text in enumerate(texts, len(self.accepted) + 1)]
        with ControlConnection(settings, PATIENCE_S) as connection:
            for first in range(0, len(requests), BATCH):
                await until(partial(asyncio.to_thread, _commit, connection, requests[first : first + BATCH]))


def _commit(connection: ControlConnection, requests: list[dict]) -> bool:
    return all("number" in response for response in connection.ask_all(requests))


class Pipe(PxRow):
    """`px alpha.json | reader`. One restart stops only the member, and the other the whole pipeline."""

    out = "-"
    reader_words = ("pipe", "-")

    async def stop(self, name: str) -> None:
        if name == "reader":
            await asyncio.gather(super().stop("reader"), super().stop("alpha"))
            return
        await super().stop(name)
        if name == "alpha":
            await self.programs["reader"].ended()

    async def start(self, name: str) -> None:
        if name not in ("alpha", "reader"):
            await super().start(name)
            return
        reading, writing = os.pipe()
        try:
            await self.programs["reader"].start(stdin=reading)
            await self.programs["alpha"].start(stdout=writing)
        finally:
            os.close(reading)
            os.close(writing)


class NamedPipe(PxRow):
    out = "file:{folder}/output"
    reader_words = ("fifo", "output")

    async def set_up(self) -> None:
        os.mkfifo(self.folder / "output")
        await super().set_up()


class File(PxRow):
    out = "file:{folder}/output"
    reader_words = ("file", "output")


class Socket(PxRow):
    reader_words = ("socket", "px/alpha.data/px.sock")


class Tail(PxRow):
    reader_words = ("tail", "px/alpha.json")
