"""One member as a process: carries out what the core wants."""

import asyncio
import errno
import logging
import secrets
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

from rmb_peer.px.application import Application
from rmb_peer.px.carriers import make_carrier
from rmb_peer.px.certs import Credentials
from rmb_peer.px.clients import Clients, Lines
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import Submission, member_id, name_of
from rmb_peer.px.core.member import Member
from rmb_peer.px.core.messages import Chosen, Message
from rmb_peer.px.history import History
from rmb_peer.px.journal import Damaged, Journal, JournalError
from rmb_peer.px.links import Links
from rmb_peer.px.local import LocalSocket
from rmb_peer.px.pipes import FORMS, Input, Output, open_input, open_output
from rmb_peer.px.settings import Settings
from rmb_peer.runtime.logs import event, get_logger

FETCH_BYTES_MAX = 1 << 20
WARN_DAYS = 30
NO_ROOM_S = 1.0
GOODBYE_S = 0.05
"""So that what hands the lead over still leaves."""

_log = get_logger("px")


class NodeError(Exception):
    """The member cannot go on; the text says why and what to do."""


class Node:
    """Journal, links, pipes and socket around one member."""

    def __init__(self, settings: Settings, application: Application | None = None) -> None:
        """Prepare a member.

        Raises:
            ValueError, OSError, JournalError, ImportError: something that it needs cannot be used.
        """
        self._settings = settings
        self._application = application
        credentials = Credentials(settings.certificate, settings.key, settings.roots)
        if credentials.days_left() < WARN_DAYS:
            event(_log, logging.WARNING, "the certificate ends soon; make new ones: px certs renew FOLDER",
                  days=credentials.days_left(), file=str(settings.certificate))  # fmt: skip
        carrier = make_carrier(settings)
        self._names = frozenset({settings.name, *(peer.name for peer in settings.peers)})
        self._open_journal()
        self._links = Links(
            settings, self._member.me, credentials, carrier, received=self._received, linked=self._link_changed
        )
        self._clients = Clients(self._member.me, self._submit)
        self._inputs = [open_input(way) for way in settings.inputs if way != "-" or application is None]
        self._output = open_output(settings.output) if settings.output != "-" or application is None else None
        self._own = Lines(self._clients)
        self._stop = asyncio.Event()
        self._wake = asyncio.Event()
        self._writes: list[ev.Write] = []
        self._synced = 0
        self._held: list[ev.Send] = []
        self._differ: set[str] = set()
        self._query = 0
        self._reads: dict[int, asyncio.Future[int]] = {}

    def _open_journal(self) -> None:
        """Read what is on the disk. What the disk has changed counts as lost: the others have it (R9)."""
        settings = self._settings
        self._journal = Journal(settings.data, settings.name)
        try:
            self._begin()
        except Damaged as damaged:
            self._journal.close()
            aside = settings.data.with_name(f"{settings.data.name}.damaged-{int(time.time())}")
            settings.data.rename(aside)
            event(_log, logging.ERROR, "the journal is damaged; begins again with what the others have",
                  reason=str(damaged), kept=str(aside))  # fmt: skip
            self._journal = Journal(settings.data, settings.name)
            self._begin()

    def _begin(self) -> None:
        self._member = self._blank()
        self._history = History(self._replay)
        for deliver in self._member.restore(self._journal.read()):
            self._deliver(deliver)

    def _deliver(self, deliver: ev.Deliver) -> None:
        self._history.add(deliver)
        if self._application is not None:
            for number, message in enumerate(deliver.messages, deliver.first):
                self._application.apply(number, message.data)

    def _blank(self) -> Member:
        me, life = member_id(self._settings.name, self._journal.storage), secrets.randbits(62)
        return Member(me, self._names, lambda: int(time.time() * 1000), self._settings.beat_s, life=life)

    def _replay(self) -> Iterator[ev.Deliver]:
        return self._blank().restore(self._journal.again())

    # --- running ------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Take part until stopped.

        Raises:
            NodeError: the member cannot go on.
        """
        settings = self._settings
        complain = partial(event, _log, logging.WARNING)
        socket = LocalSocket(settings.socket, self._clients, self._history, self, settings.message_bytes_max)
        jobs = {
            asyncio.ensure_future(job)
            for job in (
                self._stop.wait(),
                self._links.run(),
                self._beat(),
                self._write(),
                socket.run(),
                self._print(),
                *(
                    self._read(Input(file, Lines(self._clients), settings.message_bytes_max, complain))
                    for file in self._inputs
                ),
            )
        }
        try:
            done, _ = await asyncio.wait(jobs, return_when=asyncio.FIRST_COMPLETED)
            for job in done:
                job.result()
            self._act(self._member.handle(ev.Stopping(), time.monotonic()))
            await asyncio.sleep(GOODBYE_S)
        except OSError as error:
            raise NodeError(f"{settings.name} cannot serve: {error}") from None
        finally:
            for job in jobs:
                job.cancel()
            await asyncio.gather(*jobs, return_exceptions=True)
            settings.socket.unlink(missing_ok=True)
            self._journal.close()

    def stop(self) -> None:
        """Hand the lead over and end."""
        self._stop.set()

    async def _read(self, source: Input) -> None:
        await source.run()
        await asyncio.Event().wait()  # the end of the input is not the end of the member

    async def _print(self) -> None:
        try:
            if self._output is not None:
                form, note = FORMS[self._settings.format], self._settings.data / "printed"
                await Output(self._output, self._history, form, note).run()
        except OSError as error:
            event(_log, logging.WARNING, "nobody reads the output any more; the member goes on", reason=str(error))
        await asyncio.Event().wait()

    async def _beat(self) -> None:
        while True:
            await asyncio.sleep(max(0.0, self._member.deadline() - time.monotonic()))
            self._act(self._member.expire(time.monotonic()))

    # --- the core -----------------------------------------------------------------------------------------------------

    def _handle(self, what: ev.Event) -> None:
        self._act(self._member.handle(what, time.monotonic()))

    def _received(self, member: str, message: Message) -> None:
        self._handle(ev.Received(member, message))

    def _link_changed(self, member: str, there: bool) -> None:
        self._handle(ev.Linked(member) if there else ev.Unlinked(member))

    def _submit(self, messages: tuple[Submission, ...]) -> None:
        self._handle(ev.Submitted(messages))

    def _act(self, actions: list[ev.Action]) -> None:
        for action in actions:
            match action:
                case ev.Send(member, message, after):
                    if after <= self._synced:
                        self._links.send(member, message)
                    else:
                        self._held.append(action)
                case ev.Write():
                    self._writes.append(action)
                    self._wake.set()
                case ev.Deliver():
                    self._deliver(action)
                case ev.Agreed() | ev.Busy() | ev.Gap():
                    self._clients.answer(action)
                case ev.AnswerRead(query, number):
                    answer = self._reads.pop(query)
                    if not answer.done():
                        answer.set_result(number)
                case ev.Fetch(member, first, last):
                    entries = self._journal.entries(first, last, FETCH_BYTES_MAX)
                    self._links.send(member, Chosen(first, tuple(entries)))
                case ev.Diverged(member, number):
                    self._diverged(member, number)

    def _diverged(self, member: str, number: int) -> None:
        """Better silent than wrong: who differs from a majority stops."""
        self._differ.add(member)
        event(_log, logging.ERROR, "another member has handed out something else", member=name_of(member), upto=number)
        if 2 * len(self._differ) >= len(self._names):
            event(
                _log, logging.ERROR, "this member differs from the others: remove its data folder, and start it again"
            )
            self._stop.set()

    async def _write(self) -> None:
        """One sync for everything that waits."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            writes, self._writes = self._writes, []
            if writes:
                await self._write_durably([record for write in writes for record in write.records])
                self._synced = writes[-1].token
                held, self._held = self._held, []
                self._act(list(held))
                self._handle(ev.Synced(self._synced))

    async def _write_durably(self, records: list[ev.Record]) -> None:
        while True:
            try:
                return await asyncio.to_thread(self._journal.append, records)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise NodeError(
                        f"{self._settings.data}: the disk has failed ({error.strerror}); nobody knows what it holds. "
                        "Start the member again when the disk is well"
                    ) from None
                event(_log, logging.ERROR, "the disk is full; accepts nothing until there is room",
                      folder=str(self._settings.data))  # fmt: skip
                await asyncio.sleep(NO_ROOM_S)

    # --- status -------------------------------------------------------------------------------------------------------

    async def submit(self, data: bytes) -> int:
        """Put a message into the order, once. Returns its number when it is applied here.

        Raises:
            ValueError: it is too long.
        """
        if len(data) > self._settings.message_bytes_max:
            raise ValueError(f"a message may have {self._settings.message_bytes_max} bytes")
        return await self._own.number_of(data)

    def read(self) -> asyncio.Future[int]:
        """The number up to which everything is known here that was confirmed anywhere before this call."""
        self._query += 1
        answer = self._reads[self._query] = asyncio.get_running_loop().create_future()
        self._handle(ev.Read(self._query))
        return answer

    def change(self, names: list[str]) -> str:
        """Ask the leader for these voters. Returns what is wrong with that, or nothing."""
        replica = self._member.replica
        voters = replica.configuration.voters if replica.configuration else ()
        ids = {name_of(member): member for member in (*voters, *replica.links, self._member.me)}
        missing = [name for name in names if name not in ids]
        if missing or not names:
            return f"{missing[0]} cannot be reached" if missing else "somebody must vote"
        self._handle(ev.Change(tuple(ids[name] for name in names)))
        return ""

    def status(self) -> dict[str, Any]:
        """How this member is doing, and what it knows of the others."""
        replica = self._member.replica
        others = {name_of(member): replica.acceptor.mark - mark for member, mark in replica.marks.items()}
        return {
            "member": self._settings.name,
            "leader": name_of(replica.election.leader.member) or None,
            "majority": replica.election.reaches,
            "number": replica.state.number,
            "digest": replica.state.digest.hex(),
            "votes": replica.configuration is not None and self._member.me in replica.configuration.voters,
            "voters": [name_of(voter) for voter in replica.configuration.voters] if replica.configuration else None,
            "slots_behind": {name: max(0, behind) for name, behind in others.items()},
            "not_connected": self._links.why_not,
            "guests_ms": {name: round(1000 * s, 1) for name, s in self._links.guests.round_trip_s.items()},
        }


__all__ = ["JournalError", "Node", "NodeError"]
