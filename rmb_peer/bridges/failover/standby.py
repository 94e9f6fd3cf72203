"""`bridge --standby`: of several processes with one identity, only the holder of a lease runs the bridge.

The lease and the positions are in Redis, or in NATS if there is no Redis. Both reject the writes of a former holder.
"""

import asyncio
import fcntl
import json
import logging
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.core.progress import as_restored
from rmb_peer.bridges.failover.draining import Draining
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.lease import NatsLease
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.objects import publisher_db
from rmb_peer.bridges.state.former_stores import follow, leave, left_in, mark_outdated, take_over
from rmb_peer.bridges.state.positions import (
    LEASE_KEY,
    NOT_SHARED,
    OWN_KEYS,
    SAVED_BY,
    STATUS,
    STATUS_EVERY_S,
    TERM,
    FilePositions,
    Positions,
    open_file,
    open_positions,
)
from rmb_peer.endpoint.candidate import Candidate
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.concurrency.tasks import end_tasks, is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.service_manager import READY, tell
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.fence import Fence
from rmb_peer.store.fenced_lease import CannotFence, RedisLease
from rmb_peer.store.lease import BaseLease
from rmb_peer.store.lease_members import members_text
from rmb_peer.store.library import AWAY, open_redis

POLL_S = 0.25
"""Seconds between a standby's attempts to acquire the lease."""

_COPY_S_MAX = 1.0
_LOG = get_logger("bridge")


@dataclass(frozen=True)
class Term:
    """One period in which this process holds the lease.

    Attributes:
        positions: the shared positions, which reject this process's writes once another has taken over.
        lease: the lease, which is being renewed.
        lost: a task that ends when the lease is lost or must be handed over.
        fence: the fence for all other Redis clients of this term; `None` if the lease is in NATS.
        is_draining: there is no such lease, because NATS is full. Only the publications run, and nothing can be saved.
    """

    positions: Positions
    lease: BaseLease
    lost: "asyncio.Task[None]"
    fence: Fence | None = None
    is_draining: bool = False

    def is_held(self) -> bool:
        """Return whether this term certainly still lasts. Any thread may call this."""
        return self.lease.held and not self.lost.done()


def check_standby(settings: BridgeSettings) -> None:
    """Raise `BadSetting` if the settings name no server that can hold the lease."""
    if settings.redis is None and not settings.needs_nats and settings.nats == NatsLogin():
        raise BadSetting(
            "--standby needs a server that all the bridge's processes share, for their lease: set `redis` to the URL "
            "of a Redis (not `embedded`), or `server` in [bridge.nats] to a NATS server with JetStream"
        )


class Standby:
    """The competition for a bridge's lease.

    Attributes:
        candidate: decides when to take the lease, and when to hand it over.
        epoch: the epoch of the current term; `None` while this process is a standby.
        takeovers: how often this process has acquired the lease.
        error: why the lease cannot be checked; empty if it can.
    """

    def __init__(
        self, settings: Callable[[], BridgeSettings], author: bytes, *, candidate: Candidate | None = None
    ) -> None:
        """Prepare to compete with the other processes that have the public key `author`."""
        self._settings = settings
        self._author = author
        self._nats: NatsConnection | None = None
        self._in_redis: Positions | None = None
        self._draining: Draining | None = None
        self.candidate = candidate or Candidate()
        self.epoch: int | None = None
        self.takeovers = 0
        self.error = "the lease has not been checked yet"

    @property
    def processes(self) -> str:
        """A description of the active and the waiting processes; empty if they are unknown."""
        members = self.candidate.members
        return members_text(members) if any(one.active for one in members) and not self.error else ""

    async def run(
        self, stop: asyncio.Event, work: Callable[[Term], Awaitable[None]], status: Callable[[], dict[str, Any]]
    ) -> None:
        """Run `work` in each term, until `stop` is set. `work` must return when the term is lost or `stop` is set.

        Between terms, `status` is saved in the data directory for `bridge status`.

        Raises:
            OtherError: the data directory is in use, or Redis does not allow fencing.
        """
        data = self._settings().data
        async with AsyncExitStack() as stack:
            local = open_file(data)
            stack.enter_context(_exclusive(data))
            lease = await stack.enter_async_context(self._lease())
            with suppress(OSError):  # a takeover reports a directory that cannot be written
                await local.save(OWN_KEYS, " ".join([*await self._other_keys(local), self._author.hex()]))
            if (redis := self._settings().redis) is not None:
                self._in_redis = await stack.enter_async_context(open_positions(redis, data))
            await stack.enter_async_context(self.candidate.competing(lease))
            if isinstance(lease, NatsLease):
                self._draining = Draining(lease, partial(self._latest_term, local), partial(_drain, work))
                stack.push_async_callback(self._draining.end)
            tell(READY)
            while await self._acquire(lease, stop, local, status):
                fence = lease.fence if isinstance(lease, RedisLease) else None
                epoch = lease.epoch if isinstance(lease, NatsLease) else lease.fence.epoch
                lost = asyncio.create_task(self._hold(lease))
                try:
                    async with self._shared(lease, local) as positions:
                        if await self._begin(lease, positions, local):
                            if self._draining is not None:
                                await self._draining.end()
                            self.epoch = epoch
                            self.takeovers += 1
                            event(_LOG, logging.INFO, "this bridge is active", epoch=self.epoch)
                            await work(Term(positions, lease, lost, fence))
                            if isinstance(lease, NatsLease):
                                lease.note_room()
                finally:
                    self.epoch = None
                    await end_tasks([lost])
                    await lease.release()

    async def _hold(self, lease: RedisLease | NatsLease) -> None:
        if not await self.candidate.hold(lease):
            event(_LOG, logging.WARNING, "this bridge has lost its lease", reason=lease.trouble)

    async def _acquire(
        self, lease: RedisLease | NatsLease, stop: asyncio.Event, local: FilePositions, status: Callable[[], Any]
    ) -> bool:
        """Wait for the lease and return true, or return false when `stop` is set."""
        now_s = asyncio.get_running_loop().time
        save_s = 0.0
        is_reported = False
        try:
            while True:
                if await is_set_within(stop, POLL_S):
                    return False
                if self._draining is not None:
                    queues = [one.stream for one in self._settings().publish if one.durable]
                    await self._draining.update([] if self.candidate.problem else queues)
                if await self._attempt(lease):
                    return True
                if not is_reported and not self.error:
                    event(_LOG, logging.INFO, "this bridge is a standby: another process holds the lease")
                    tell("STATUS=standby")
                    save_s = 0.0
                    is_reported = True
                if now_s() >= save_s:
                    save_s = now_s() + STATUS_EVERY_S
                    with suppress(OSError):  # `/health` still shows it
                        await local.save(STATUS, json.dumps(status()))
                    await self._copy_from_redis(local)
        finally:
            with suppress(OSError):
                await local.save(STATUS, json.dumps({"time_s": 0}))

    async def _copy_from_redis(self, local: FilePositions) -> None:
        """Keep the active process's positions, in case Redis goes back to a snapshot or is given up."""
        if self._in_redis is not None and not self.error:
            with suppress(*AWAY):  # the lease's error shows an outage
                values = await asyncio.wait_for(self._in_redis.load_all(), _COPY_S_MAX)
                await follow(local, {name: text for name, text in values.items() if name not in NOT_SHARED})

    async def _attempt(self, lease: RedisLease | NatsLease) -> bool:
        if self._nats is not None:
            self._nats.use_login(self._settings().nats)
        try:
            if isinstance(lease, RedisLease) and self.error:
                await lease.check_rights()
            is_held = self.candidate.may_take(await lease.watch()) and await lease.take()
            trouble = lease.trouble
        except CannotFence as error:
            raise OtherError(str(error)) from None
        except AWAY as error:
            is_held = False
            trouble = str(error) or "Redis does not respond"
        if trouble and self._draining is not None:
            trouble += self._draining.state
        before, self.error = self.error, f"cannot check the lease: {trouble}" if trouble else ""
        if self.error and self.error != before:
            event(_LOG, logging.WARNING, "cannot check the lease; retrying", reason=trouble)
        return is_held

    async def _other_keys(self, local: Positions) -> list[str]:
        return [key for key in (await local.load(OWN_KEYS) or "").split() if key != self._author.hex()]

    async def _share_files(self, shared: Positions, local: Positions) -> None:
        """Give the other processes the positions that this bridge saved without `--standby`, or the server has lost."""
        files = [local]
        settings = self._settings()
        if settings.configured_data and (configured := left_in(settings.configured_data)):
            key = await configured.load(SAVED_BY)  # it may be missing
            if key == self._author.hex() or (key is None and await shared.load(TERM) is None):
                await leave(configured, self._author)
                files.append(configured)
        for file in files:
            for name, text in (await file.load_all()).items():
                if name not in NOT_SHARED:
                    await take_over(shared, name, text)

    async def _latest_term(self, local: Positions, read_only: Positions) -> str:
        """Return the id of the latest term. Raise `OtherError` if a takeover would have to add to the positions."""
        if await self._other_keys(local) or (term := await read_only.load(TERM)) is None:
            raise OtherError("no standby has been active with this key")
        await self._share_files(read_only, local)
        return term

    async def _begin(self, lease: RedisLease | NatsLease, shared: Positions, local: Positions) -> bool:
        """Record a new term, and return whether that succeeded.

        If another process may have been active since this one, the change log of the published buckets is discarded.
        It would announce their earlier contents, and subscribers would delete the newer objects.
        """
        try:
            if isinstance(lease, NatsLease):
                await lease.inherit(await self._other_keys(local))
            await self._share_files(shared, local)  # first, because a write to `shared` also replaces the local copy
            if json.loads(await shared.load(STATUS) or "{}").get("time_s"):  # a crash, or a snapshot of Redis
                await mark_outdated(shared)
            await local.save(OWN_KEYS, self._author.hex())
            if await shared.load(TERM) != await local.load(TERM):  # also if the server has lost its data
                for path in (self._settings().data / "objects").glob(f"{publisher_db.FILE}*"):
                    path.unlink()
            await shared.save(TERM, term := secrets.token_hex(8))
            await local.save(TERM, term)
        except (*AWAY, OtherError) as error:
            self.error = f"cannot take over: {error}"
            event(_LOG, logging.ERROR, "cannot take over; retrying", reason=str(error))
            return False
        return True

    @asynccontextmanager
    async def _lease(self) -> AsyncIterator[RedisLease | NatsLease]:
        settings = self._settings()
        async with AsyncExitStack() as stack:
            if settings.redis is None:
                self._nats = NatsConnection(settings.nats)
                stack.push_async_callback(end_tasks, [asyncio.create_task(self._nats.run())])
                in_nats = NatsLease(self._nats, self._author.hex())
                listing = asyncio.create_task(in_nats.list_members(self.candidate.details))
                stack.push_async_callback(end_tasks, [listing])
                yield in_nats
            else:
                redis = open_redis(settings.redis)
                stack.push_async_callback(redis.aclose)
                lease = RedisLease(StoreAddress.of(redis), LEASE_KEY, "rmb-bridge-", report=self.candidate.details)
                stack.push_async_callback(lease.close)
                yield lease

    @asynccontextmanager
    async def _shared(self, lease: RedisLease | NatsLease, local: Positions) -> AsyncIterator[Positions]:
        if isinstance(lease, NatsLease):
            yield _CopiedPositions(lease, local)
        else:
            async with open_positions(self._settings().redis, self._settings().data, lease.fence) as positions:
                yield _CopiedPositions(positions, local)


async def _drain(
    work: Callable[[Term], Awaitable[None]], positions: Positions, turn: BaseLease, lost: "asyncio.Task[None]"
) -> None:
    event(_LOG, logging.WARNING, "NATS has no room for the lease; serving only the publications, to drain the queues")
    await work(Term(positions, turn, lost, is_draining=True))


class _CopiedPositions:
    """The shared positions, with a copy in the data directory, for backups and in case the server loses them."""

    def __init__(self, shared: Positions, local: Positions) -> None:
        self._shared = shared
        self._local = local
        self._is_in_nats = isinstance(shared, NatsLease)

    async def load(self, name: str) -> str | None:
        return await self._shared.load(name)

    async def load_all(self) -> dict[str, str]:
        """Return all values. NATS may hold some without their names, so take those names from the local copy."""
        values = await self._shared.load_all()
        unnamed = (await self._local.load_all()).keys() - values.keys() if self._is_in_nats else ()
        return values | {name: text for name in unnamed if (text := await self.load(name)) is not None}

    async def save(self, name: str, text: str) -> None:
        if name == STATUS:
            await (self._local if self._is_in_nats else self._shared).save(name, text)
            return
        await self._shared.save(name, text)
        if name != TERM:
            await self._local.save(name, as_restored(text))  # another process may get further


@contextmanager
def _exclusive(data: Path) -> Iterator[None]:
    """Keep other bridge processes out of the data directory, whose databases cannot be fenced."""
    with ExitStack() as stack:
        try:
            fcntl.flock(stack.enter_context((data / "bridge.lock").open("ab")), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OtherError(f"another bridge uses {data}: give each process its own, with --data") from None
        except OSError as error:
            raise OtherError(f"cannot lock {data}: {error.strerror}; set `data` to a writable directory") from None
        yield
