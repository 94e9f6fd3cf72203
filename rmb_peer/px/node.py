"""Runs one px member, either on its own or embedded in another program.

This module does the I/O for the consensus state machine in `core`. It feeds events to the state machine, and performs
the resulting disk writes and network sends.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.admin import AdminHandler
from rmb_peer.px.api.clients import Clients, Lines
from rmb_peer.px.api.pipes import Pipes
from rmb_peer.px.api.socket_server import serve_socket
from rmb_peer.px.application import Application
from rmb_peer.px.catch_up import CatchUpServer
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import Configuration, Entry, member_id, name_of
from rmb_peer.px.core.member import Member
from rmb_peer.px.core.messages import Accept, Beaten, Chosen
from rmb_peer.px.core.quorum import is_majority
from rmb_peer.px.core.state import Snapshot
from rmb_peer.px.errors import PxError
from rmb_peer.px.recovery import keep_what_is_whole
from rmb_peer.px.safeguards import Safeguards
from rmb_peer.px.settings import Settings
from rmb_peer.px.storage.history import History
from rmb_peer.px.storage.reader import Damaged
from rmb_peer.px.storage.sync import Disk
from rmb_peer.px.storage.writer import Journal
from rmb_peer.px.transport.coalescer import Coalescer
from rmb_peer.px.transport.peers import MemberLinks
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.logs import event, get_logger

TICK_S = 1.0
DRAIN_S = 2.0
"""Maximum seconds that a stopping member waits for its pending input lines to be committed and printed."""

GOODBYE_S = 0.05
"""Delay after a leadership transfer on shutdown, so that this member can still vote for its successor."""

_log = get_logger("px")


class NodeError(PxError):
    """A fatal error of a running member. The message gives the cause and the remedy."""


class FolderDeleted(NodeError):
    """Error raised when the data directory was deleted while the member ran.

    After a restart, the member fetches the log from the other members. `printed` is the number of the last message that
    the member wrote to its output.
    """

    def __init__(self, folder: Path, printed: int) -> None:
        super().__init__(f"{folder} was deleted; after a restart, the member fetches the log from the others")
        self.printed = printed


class Node:
    """A running px member: connects the Paxos logic to the write-ahead log, the other members and local programs.

    Local programs use standard input and output, FIFOs or a Unix socket.
    """

    def __init__(self, settings: Settings, application: Application | None = None) -> None:
        """Open and replay the journal, and set up the member.

        `application` is the state machine of an embedding program. If it is given, px does not use standard input and
        output.

        Raises:
            ValueError, OSError, JournalError: a certificate, pipe or the journal cannot be used.
        """
        self._settings = settings
        self._application = application
        card = pb.Card(application=application.name if application is not None else "", reader=settings.reader)
        card.life = secrets.randbits(62)
        card.compression = settings.compression != "off"
        card.removals = True
        self._links = MemberLinks(  # before `_member`, which uses the links as it replays the journal
            settings,
            card,
            tell=self._on_peer_event,
            join=self._join,
            trusts=lambda member: self._member.admission.trusts(member),
            round_trip_s=lambda member: self._member.replica.round_trips.least_s(member),
            removals=lambda: self._member.removals,
        )
        self.listening = self._links.listening
        """Set once the member listens for the other members."""
        self._coalescer = Coalescer(self._links.send)
        self._journal = Journal(settings.data, settings.name, card.application)
        try:
            self._restore()
            self._safeguards = Safeguards(settings.data, self._member)
        except BaseException:
            self._journal.close()
            raise
        self._clients = Clients(self._member.me, lambda messages: self._handle(ev.Submitted(messages)))
        self._own = Lines(self._clients)
        piped = settings if application is None else _without_standard_streams(settings)
        self._pipes = Pipes(piped, self._clients, self._history)
        self._disk = Disk(self._journal, settings, application, self._on_disk_event, self._delivered_number)
        self._catching_up = CatchUpServer(self._journal.archive, self._links, lambda: self._journal.segment_bytes)
        self._admin = AdminHandler(
            settings,
            self._member.replica,
            self._links,
            self._handle,
            self._pipes.warnings,
            sources=(self._pipes.failures, self._safeguards.problems),
            unread=self._unread,
        )
        self._stop = asyncio.Event()
        self._failure = ""
        self._synced = 0
        self._beat_at_s = 0.0
        self._beat_due = SingleWaiterEvent()
        self._held: list[ev.Send] = []
        self._numbers: dict[str, int] = {}
        self._differ: set[str] = set()
        self._reads: list[asyncio.Future[int]] = []

    def _restore(self) -> None:
        try:
            self._begin()
        except Damaged as damaged:
            event(
                _log,
                logging.ERROR,
                "the journal is damaged; keeping the intact part, and fetching the rest before voting",
                reason=str(damaged),
            )
            keep_what_is_whole(self._journal, self._member, self._application)
            self._begin()
        self._links.card.member = self._member.me
        self._links.card.cluster = self._journal.identity.cluster
        self._member.replica.applied.append(self._applied)
        self._note_era()

    def _begin(self) -> None:
        settings = self._settings
        me = member_id(settings.name, self._journal.identity.storage)
        self._member = Member(
            me, settings.founders(), lambda: int(time.time() * 1000), settings.beat_s, life=self._links.card.life
        )
        self._member.replica.changes_need_majority = settings.changes_need_majority
        self._member.replica.readers = settings.readers()
        self._history = History(self._journal, self._member.replica.state)
        self._act(self._member.restore(self._journal.read()))

    # --- public interface ---------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the member until it is stopped or removed from the cluster.

        Raises:
            NodeError, JournalError: a fatal error occurred.
        """
        for warning in self._settings.retired:
            _log.warning(warning)
        if not self._settings.reader:
            self._handle(ev.Verify(self._safeguards.suspect))
        work = (
            self._stop.wait(),
            self._links.run(),
            self._beat(),
            self._tick(),
            self._disk.run(),
            self._disk.compact(),
            self._catching_up.run(),
            serve_socket(self._settings, self._clients, self._history, self),
            self._pipes.run(),
        )
        jobs = [asyncio.ensure_future(job) for job in work]
        try:
            done, _ = await asyncio.wait(jobs, return_when=asyncio.FIRST_COMPLETED)
            is_deleted = self._journal.is_deleted() and not self._stop.is_set()
            if not is_deleted:
                for job in done:
                    job.result()
                if self._failure:
                    raise NodeError(self._failure)
            await self._leave()
        except OSError as error:
            raise NodeError(f"{self._settings.name} cannot serve: {error}") from None
        finally:
            for job in jobs:
                job.cancel()
            await asyncio.gather(*jobs, return_exceptions=True)
            is_saved = self._pipes.save_uncommitted()
            self._journal.close()
        if is_deleted and not self._pipes.has_cut_output:
            raise FolderDeleted(self._settings.data, self._pipes.printed())
        if not is_saved:
            raise NodeError("the last input lines may be lost; compare them with `px tail`, and send the rest again")
        if self._pipes.has_cut_output:
            raise NodeError(
                "the output hangs, and may end within a line; restart its reader. "
                f"The first undelivered message is number {self._pipes.printed() + 1}"
            )

    async def _leave(self) -> None:
        self._handle(ev.Stopping())
        await asyncio.sleep(GOODBYE_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_S):
                await self._pipes.drain()

    def stop(self) -> None:
        """Request a graceful shutdown, which transfers leadership first."""
        self._stop.set()

    def reload(self) -> None:
        """Reread the TLS certificates and the `servers` setting, which lists the cluster's members.

        This also happens automatically when one of their files changes.
        """
        self._admin.reload()

    async def submit(self, data: bytes) -> int:
        """Append a message to the log exactly once. Return its number when this member has applied it.

        Raises:
            ValueError: the message is too large.
        """
        if len(data) > self._settings.message_bytes_max:
            raise ValueError(f"a message may have at most {self._settings.message_bytes_max} bytes")
        return await self._own.number_of(data)

    def read(self) -> asyncio.Future[int]:
        """Start a linearizable read, and return a future for the number of the last message that this member has
        applied.

        The future completes once this member has applied everything that was committed before the call.
        """
        if len(self._reads) < 2:  # one read is in flight; all later callers share the next one
            self._reads.append(asyncio.get_running_loop().create_future())
            if len(self._reads) == 1:
                self._schedule_read()
        return asyncio.shield(self._reads[-1])

    def _schedule_read(self) -> None:
        asyncio.get_running_loop().call_soon(self._handle, ev.Read(0))

    def status(self) -> dict[str, Any]:
        """Return this member's status and its view of the other members, as printed by `px status --json`."""
        return self._admin.status()

    def operate(self, question: dict[str, Any]) -> dict[str, Any] | None:
        """Execute the JSON request `question` if it is administrative, such as a status query, and return the response.

        Return None if it is another kind of request.
        """
        return self._admin.answer(question)

    # --- timers -------------------------------------------------------------------------------------------------------

    async def _beat(self) -> None:
        while True:
            self._beat_at_s = self._member.deadline()
            wait_s = max(0.0, self._beat_at_s - time.monotonic()) + 0.001  # uvloop rounds down
            timer = asyncio.get_running_loop().call_later(wait_s, self._beat_due.set)
            await self._beat_due.wait()
            self._beat_due.clear()
            timer.cancel()
            for member in self._links.take_arrivals():
                self._handle(ev.Arriving(member))
            self._links.leave_slow_quic()
            if not self._failure:
                self._act(self._member.expire(time.monotonic()))

    async def _tick(self) -> None:
        while not self._admin.may_leave():
            if self._journal.is_deleted():
                return
            self._links.tick()
            self._disk.look()
            self._admin.tick()
            self._safeguards.tick()
            await asyncio.sleep(TICK_S)
        await asyncio.sleep(TICK_S)  # let the new voters persist the change

    # --- the core -----------------------------------------------------------------------------------------------------

    def _handle(self, what: ev.Event) -> None:
        if self._failure:
            return
        try:
            actions = self._member.handle(what, time.monotonic())
            if type(what) is ev.Received and type(what.message) is Snapshot:
                actions.sort(key=lambda action: type(action) is not ev.Load)  # never store one that cannot be loaded
            self._act(actions)
            if self._member.deadline() < self._beat_at_s:
                self._beat_due.set()
        except NodeError as error:
            source = f" after a message from {name_of(what.member)}" if type(what) is ev.Received else ""
            self._fail(f"stops{source}: {error}")
        except Exception:  # noqa: BLE001  # a connection's task would mistake it for a network error
            _log.exception("an event could not be handled")
            self._fail("stops, because its state may be incomplete; the log has the reason")

    def _fail(self, reason: str) -> None:
        self._failure = self._failure or f"{self._settings.name} {reason}"
        self._stop.set()

    def _on_peer_event(self, what: ev.Event) -> None:
        if type(what) is ev.Received:
            self._coalescer.heard(what.member, what.message)
            if type(what.message) is Beaten:
                self._numbers[what.member] = what.message.number
            elif self._disk.is_behind() and type(what.message) in (Accept, Chosen, Snapshot):
                return
        elif type(what) is ev.Unlinked:
            self._numbers.pop(what.member, None)
        self._handle(what)

    def _on_disk_event(self, what: ev.Event) -> None:
        if type(what) is ev.Synced:
            self._synced, held, self._held = what.token, self._held, []
            self._act(held)
            self._safeguards.synced(what.token)
        self._handle(what)

    def _act(self, actions: Iterable[ev.Action]) -> None:
        write = None
        for action in actions:
            if type(action) is ev.Send:
                if action.after <= self._synced:
                    self._coalescer.send(action.member, action.message)
                else:
                    self._held.append(action)
            elif type(action) is ev.Write:
                self._disk.write(write := action)
            elif type(action) is ev.Deliver:
                self._deliver(action)
            else:
                self._answer(action)
        if write is not None:
            self._disk.begin()  # after the sends, so that all members write in parallel

    def _answer(self, action: ev.Action) -> None:
        match action:
            case ev.Agreed() | ev.Busy() | ev.Gap():
                self._clients.answer(action)
            case ev.AnswerRead(_, number):
                self._reads.pop(0).set_result(number)
                if self._reads:
                    self._schedule_read()
            case ev.Fetch():
                self._catching_up.fetch(action)
            case ev.Load(snapshot):
                self._load(snapshot)
            case ev.Diverged(member, number):
                self._diverged(member, number)
            case ev.RolledBack(witness):
                self._safeguards.rolled_back(witness)
            case ev.Verified():
                self._safeguards.verified(self._disk.written, self._synced)
            case ev.Rejected():
                self._links.note_rejected(*action)

    def _load(self, snapshot: Snapshot) -> None:
        if self._application is not None:
            try:
                self._application.load(snapshot.application)
            except Exception as error:  # noqa: BLE001 - the bytes come from another member
                name = self._application.name
                raise NodeError(
                    f"{name} cannot load the snapshot at number {snapshot.number}: {error!r:.200}"
                ) from None
        self._history.skip_to(snapshot.number)

    def _deliver(self, deliver: ev.Deliver) -> None:
        if self._application is not None:
            messages = (data for submission in deliver.messages for data in submission.data)
            for number, data in enumerate(messages, deliver.first):
                self._application.apply(number, data)
        self._history.add(deliver)

    def _unread(self) -> dict[str, int]:
        last = self._history.last
        positions = {"output": self._pipes.printed(), "socket": min(self._history.sent.values(), default=last)}
        return {way: max(0, last - position) for way, position in positions.items()}

    def _delivered_number(self) -> int:
        return min([self._pipes.printed(), *self._numbers.values()])

    def _applied(self, entry: Entry) -> None:
        if type(entry) is Configuration:
            self._note_era()
            self._links.apply_removals()

    def _note_era(self) -> None:
        eras = self._member.replica.state.eras
        if eras and not self._journal.identity.cluster:
            self._join(eras[-1].cluster)
        self._history.wake()

    def _join(self, cluster: str) -> None:
        self._journal.identify(self._journal.identity._replace(cluster=cluster))
        self._links.card.cluster = cluster

    def _diverged(self, member: str, number: int) -> None:
        """Handle the discovery that another member's log differs from the local log at message `number`.

        Log an error. Stop this member if so many voters are known to differ that the remaining voters are not a
        majority.
        """
        if member not in self._differ:
            self._differ.add(member)
            event(
                _log, logging.ERROR, "another member's log differs from this one", member=name_of(member), upto=number
            )
            voters = self._member.replica.voters()
            if not is_majority(voters, set(voters) - self._differ):
                self._fail(
                    f"differs from the others up to number {number}. Its journal may hold the only copy of confirmed "
                    f"messages: save it with `px backup` and keep {self._settings.data} under another name. Started "
                    "without that directory, the member fetches the others' log"
                )


def _without_standard_streams(settings: Settings) -> Settings:
    inputs = tuple(way for way in settings.inputs if way != "-")
    return replace(settings, inputs=inputs, output="" if settings.output == "-" else settings.output)
