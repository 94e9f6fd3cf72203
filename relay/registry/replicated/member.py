"""The relay's px cluster member. One of the relay's processes runs it, and another takes over if that one exits."""

import asyncio
import fcntl
import logging
import os
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import IO

from relay.registry.replicated.entries import FORMAT, NETWORK_FORMAT
from relay.registry.replicated.follower import CannotFollow, Follower
from relay.registry.replicated.log import RegistryLog
from relay.registry.replicated.replica import RegistryReplica
from relay.settings.config import REGISTRY_PX
from relay.store.client import Store
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.px.api.socket_client import MemberUnavailable, connected
from rmb_peer.px.certs import Credentials
from rmb_peer.px.node import FolderDeleted, Node, NodeError
from rmb_peer.px.settings import Settings, read_settings
from rmb_peer.px.storage.reader import Archive, JournalError
from rmb_peer.px.storage.writer import Journal
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.files.directory_owner import STAY_ROOT, open_output, owner_of
from rmb_peer.runtime.files.output_files import make_directory
from rmb_peer.runtime.logs import event, get_logger

ENTRY_BYTES_MIN = 32 * 1024
"""Lowest value allowed for `log.message_bytes_max`, the px setting that limits the size of a log entry.

It is twice the largest twin record that the registry's REST API accepts.
"""

TAKE_OVER_S = 0.2

_START_POLL_S = 0.05
_LOG = get_logger("relay.registry")


def member_settings(registry: str) -> Settings:
    """Load the px member's settings from the file named by `--registry px:FILE`.

    Raises:
        BadRequest: the file or its credentials are unusable.
    """
    config = Path(registry.removeprefix(REGISTRY_PX))
    try:
        settings = read_settings(config)
        Credentials(settings.certificate, settings.key, settings.roots)
    except ValueError as error:
        raise BadRequest(f"--registry: {error}") from None
    if settings.message_bytes_max < ENTRY_BYTES_MIN:
        raise BadRequest(f"--registry: {config}: log.message_bytes_max must be {ENTRY_BYTES_MIN} or more")
    return replace(settings, changes_need_majority=True)


def stored_format(settings: Settings) -> str | None:
    """Return the log format of a member's journal; `None` if it has none that can be read."""
    try:
        return Archive(settings.data).identity().application
    except (JournalError, OSError):
        return None


def _mark_as_network(settings: Settings) -> None:
    """Change the format of a journal in use. A member that would skip a network's entries then rejects it."""
    if stored_format(settings) == FORMAT:
        with closing(Journal(settings.data, settings.name, FORMAT)) as journal:
            journal.identify(journal.identity._replace(application=NETWORK_FORMAT))


class RelayMember:
    """The relay's node in the px consensus cluster that replicates the registry.

    It votes on log entries, and applies them to the relay's copy of the registry in Redis.

    Attributes:
        failure: why the member has stopped in this process, if it has.
    """

    def __init__(
        self,
        settings: Settings,
        redis: Store,
        changed: Callable[[], None],
        *,
        network: type[RegistryReplica] | None = None,
    ) -> None:
        """Create the relay's node of the px cluster that replicates the registry.

        `changed` is called whenever this process has applied log entries to the registry replica in Redis. `network`
        applies the entries if the registry belongs to a named network.
        """
        self.failure: str | None = None
        self._network = network
        self._settings = settings
        self._redis = redis
        self._changed = changed
        self._running: tuple[Node, RegistryLog, Follower] | None = None

    def state(self) -> tuple[bool, int]:
        """Return the px member's status as a pair: whether it has a quorum, and the lag of the registry replica.

        The lag is the number of log entries not yet applied to Redis. It is negative while the replica is ahead of the
        member. If the member does not run in this process, the result is `(False, 0)`.
        """
        if self._running is None:
            return False, 0
        node, log, follower = self._running
        return bool(node.status()["majority"]), log.last - follower.number

    @asynccontextmanager
    async def running(self, tasks: asyncio.TaskGroup) -> AsyncIterator[None]:
        """Run the relay's px cluster member for the duration of the block, or stand by if another relay process runs
        it.

        A later failure of the member is logged, and the relay keeps serving from its copy of the registry in Redis.

        Raises:
            BadRequest: the member cannot start.
        """
        data = self._settings.data
        if owner := owner_of(data):
            raise BadRequest(
                f"--registry: the user {owner.name} controls {data}. Run the relay as that user, or set "
                f"{STAY_ROOT}=1 if you trust that user with root's rights"
            )
        try:
            make_directory(data.parent, 0o777)
            lock = os.fdopen(open_output(f"{data}.lock", os.O_WRONLY | os.O_CREAT), "ab")
        except OSError as error:
            raise BadRequest(f"--registry: {error.filename}: {error.strerror}") from None
        with lock:
            first = _try_lock(lock)
            task = tasks.create_task(self._run(lock))
            try:
                while first and not await self._has_started(task):
                    pass
                task.add_done_callback(self._note_end)
                yield
            finally:
                await end_tasks([task])

    async def _has_started(self, task: asyncio.Task[str]) -> bool:
        responds = False
        with suppress(MemberUnavailable):
            async with connected(self._settings.socket) as line:
                responds = bool(await line.status())
        await asyncio.wait([task], timeout=_START_POLL_S)
        if task.done():
            raise BadRequest(f"--registry: {task.result()}")
        return responds

    async def _run(self, lock: IO[bytes]) -> str:
        """Run the relay's px member, and return why it stopped.

        Only one relay process may run the member, so first wait for an exclusive lock on the file `lock`.
        """
        while not _try_lock(lock):  # noqa: ASYNC110 - another process holds it
            await asyncio.sleep(TAKE_OVER_S)
        try:
            while True:
                try:
                    await self._run_member()
                except FolderDeleted:
                    event(
                        _LOG,
                        logging.WARNING,
                        "the px member's directory was deleted; restarting the member with an empty one",
                    )
                else:
                    return "its px member has left the cluster"
        except (ValueError, OSError, JournalError, NodeError, CannotFollow) as error:
            return str(error)

    async def _run_member(self) -> None:
        if self._network is not None:
            _mark_as_network(self._settings)
        log = RegistryLog(name=FORMAT if self._network is None else NETWORK_FORMAT)
        node = Node(self._settings, log)
        follower = Follower(
            self._redis, node, log, self._settings.socket, self._changed, replica=self._network or RegistryReplica
        )
        voting = asyncio.create_task(node.run())
        following = asyncio.create_task(follower.run())
        self._running = (node, log, follower)
        try:
            done, _ = await asyncio.wait([voting, following], return_when=asyncio.FIRST_COMPLETED)
            for ended in done:
                ended.result()
        finally:
            self._running = None
            node.stop()  # must transfer leadership and close its journal, even if cancelled repeatedly
            while not (voting.done() and following.done()):
                with suppress(asyncio.CancelledError):
                    await end_tasks([following])
                    await asyncio.wait([voting])
            if not voting.cancelled() and (error := voting.exception()) not in (None, sys.exception()):
                event(_LOG, logging.WARNING, "the px member failed while it was stopping", reason=str(error))

    def _note_end(self, task: asyncio.Task[str]) -> None:
        if not task.cancelled() and task.exception() is None:
            self.failure = task.result()
            event(_LOG, logging.ERROR, "this relay no longer follows the replicated registry", reason=self.failure)


def _try_lock(lock: IO[bytes]) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
