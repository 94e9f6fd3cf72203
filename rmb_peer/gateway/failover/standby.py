"""`--standby`: waits for the lease of the gateway's Redis database, and holds it while the gateway is active.

Each term as the active gateway is a complete start and stop of the gateway's components. A takeover is therefore the
same as a restart after a crash, and needs no recovery code of its own.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

from redis.exceptions import RedisError

from rmb_peer.endpoint.candidate import Candidate
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity.standby_key import KeyCheck, OpenRegistry
from rmb_peer.gateway.monitoring.redundancy import GatewayRedundancy
from rmb_peer.gateway.site_store import OwnerCheck, RedisUnavailable, SiteStore, connect_site, open_store
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.queues import keys
from rmb_peer.queues.database.instance_guard import DEAD_IDLE_S, AnotherGateway, describe
from rmb_peer.registry.pin_copy import PinCopy
from rmb_peer.runtime.concurrency.tasks import end_tasks, unless_stopped
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.service_manager import READY, tell
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import reason_of
from rmb_peer.store.fence import Fence
from rmb_peer.store.fenced_lease import CannotFence, RedisLease
from rmb_peer.store.lease import LEASE_S
from rmb_peer.store.library import open_redis
from rmb_peer.store.replicas import CannotConfirm
from rmb_peer.store.url import public_url

POLL_S = 0.2
"""Seconds between two checks whether the lease is free. Each is one script call."""

HANDOVER_S_MAX = 0.5
"""Timeout for draining in-flight messages at shutdown while a standby waits. The standby sends the rest."""

_LOG = get_logger("gateway")


class Standby:
    """The role of a gateway that runs with `--standby`.

    Attributes:
        lease: the lease of the Redis database.
        candidate: decides when to take the lease, and when to hand it over.
        active: whether a term is in progress.
        takeovers: terms begun since startup.
        losses: terms that ended because the lease was lost.
        waits_for: what keeps this gateway from becoming active; `None` until Redis has responded.
        obstacle: why this gateway cannot compete for the lease yet.
        pins: this gateway's copy from its last term, until a successor is seen.
        redundancy: notices that the other gateways have gone.
    """

    def __init__(self, lease: RedisLease, url: str, key_check: KeyCheck, *, candidate: Candidate | None = None) -> None:
        """Create the role; `url` is the Redis that holds the lease."""
        self.lease = lease
        self.candidate = candidate or Candidate()
        self.active = False
        self.takeovers = 0
        self.losses = 0
        self.waits_for: str | None = None
        self.obstacle: str | None = None
        self.pins = PinCopy()
        self.redundancy = GatewayRedundancy()
        self._url = url
        self._key_check = key_check
        self._is_redis_checked = False
        self._plain_until_s = 0.0
        """Until this time, a gateway without `--standby` that was seen before may still be reconnecting."""

    @property
    def standbys(self) -> int:
        """The number of waiting gateways that reach Redis, including this one."""
        return sum(not member.active and not member.silent for member in self.lease.members)

    @asynccontextmanager
    async def active_store(
        self,
        config: GatewayConfig,
        stop: asyncio.Event,
        on_lost: Callable[[], None],
        *,
        check_owner: OwnerCheck | None = None,
    ) -> AsyncIterator[SiteStore]:
        """Wait for the lease, and hold it and a Redis behind its fence for the duration of the block.

        Args:
            config: the gateway's settings.
            stop: ends the wait.
            on_lost: called if the lease is lost or must be handed over; it must set `stop` and end the block soon.
            check_owner: see `open_store`.

        Raises:
            Stopped: `stop` was set first.
            OtherError: Redis is unsuitable, or holds another twin's data or data that this release cannot use.
        """
        while True:
            async with AsyncExitStack() as stack:
                fence = await stack.enter_async_context(self._term(stop, on_lost))
                try:
                    store = await stack.enter_async_context(open_store(config, stop, fence, check_owner=check_owner))
                except (RedisUnavailable, AnotherGateway) as error:
                    event(_LOG, logging.WARNING, "cannot take over; going back to standby", reason=str(error))
                else:
                    if self.lease.rolled_back:
                        store.queues.rollbacks.suspect()
                    store.queues.rollbacks.listeners.append(self._rollback_reported)
                    yield store
                    return
            await unless_stopped(asyncio.sleep(2 * POLL_S), stop)  # long enough for another standby to try

    def _rollback_reported(self) -> None:
        self.lease.rolled_back = False

    @asynccontextmanager
    async def _term(self, stop: asyncio.Event, on_lost: Callable[[], None]) -> AsyncIterator[Fence]:
        async def hold() -> None:
            if not await self.candidate.hold(self.lease):
                self.losses += 1
                reason = self.lease.trouble or "another gateway took over, or this one or Redis stalled"
                event(_LOG, logging.WARNING, "lost the lease; going back to standby", reason=reason)
            on_lost()

        await unless_stopped(self._acquire(), stop)
        self.active = True
        self.waits_for = None
        self.takeovers += 1
        event(_LOG, logging.INFO, "became the active gateway", epoch=self.lease.fence.epoch)
        holding = asyncio.create_task(hold())
        try:
            yield self.lease.fence
        finally:
            await end_tasks((holding,))
            self.active = False
            await self.lease.release()

    async def _acquire(self) -> None:
        while True:
            pause_s = POLL_S
            try:
                self.obstacle = await self._check_redis() or await self._key_check.obstacle()
                if self.obstacle is not None:
                    self._report(self.obstacle, logging.WARNING)
                    pause_s = LEASE_S / 5
                elif not self.candidate.may_take(is_free := await self._watch()):
                    self._note_holder(is_free)
                elif await self._plain_gateway_runs():
                    pause_s = LEASE_S / 5  # CLIENT LIST is costly on a busy server
                elif await self.lease.take():
                    return
            except RedisError as error:
                if self._plain_until_s:
                    self._plain_until_s = asyncio.get_running_loop().time() + LEASE_S
                self.obstacle = f"the standby cannot use Redis: {reason_of(error)}"
                self._report(f"Redis: {reason_of(error)}", logging.WARNING)
            await asyncio.sleep(pause_s)

    async def _watch(self) -> bool:
        """Return whether the lease is free. If it was lost together with the data, first put back the missing pins.

        That needs no fence, because nothing is overwritten.
        """
        is_free = await self.lease.watch()
        self.redundancy.note(self.lease.members)
        if self.lease.rolled_back:
            async with open_redis(self._url, socket_timeout=LEASE_S) as redis:
                pipeline = redis.pipeline(transaction=False)
                for _, key, field, value in self.pins.commands():
                    pipeline.hsetnx(key, field, value)
                await pipeline.execute(raise_on_error=False)  # a full Redis must not prevent a takeover
        if self.lease.rolled_back or not is_free:
            self.pins = PinCopy()
        return is_free

    async def _check_redis(self) -> str | None:
        """Return why Redis is unavailable, until it has been found suitable once. Raise `OtherError` if it is not."""
        if not self._is_redis_checked:
            try:
                await (await connect_site(self._url)).aclose()
                await self.lease.check_rights()
            except RedisUnavailable as error:
                return error.detail
            except (CannotFence, CannotConfirm) as error:
                raise OtherError(str(error)) from None
            self._is_redis_checked = True
        return None

    def _note_holder(self, is_free: bool) -> None:
        if is_free:
            self._report("a standby that reaches a relay to take over")
            return
        self._plain_until_s = 0.0
        holder = next((member for member in self.lease.members if member.active), None)
        if holder is not None and holder.heard_s <= 2 * POLL_S:
            self.lease.rolled_back = False  # it has survived the rollback, and reports it
        if holder is None:
            self._report("the lease of an unknown gateway to expire")
        else:
            self._report(f"the active gateway on {holder.place}")

    async def _plain_gateway_runs(self) -> bool:
        """Return whether a gateway without `--standby` uses this database."""
        now_s = asyncio.get_running_loop().time()
        plain = [
            client
            for client in await self.lease.clients(keys.GATEWAY_CLIENT_PREFIX)
            if not client["name"].startswith(keys.ACTIVE_CLIENT_PREFIX) and int(client["idle"]) < DEAD_IDLE_S
        ]
        if plain:
            if not self._plain_until_s:
                event(_LOG, logging.WARNING, "a gateway without --standby uses this Redis", who=describe(plain))
            self._plain_until_s = now_s + LEASE_S
        if now_s >= self._plain_until_s:
            self._plain_until_s = 0.0
            return False
        self._report("a gateway without --standby to stop")
        return True

    def _report(self, waits_for: str, level: int = logging.INFO) -> None:
        waits_for = printable(waits_for)
        if waits_for != self.waits_for:
            self.waits_for = waits_for
            event(_LOG, level, "standby", waits_for=waits_for)
            tell(f"STATUS=standby: waits for {waits_for}")
            tell(READY)


@asynccontextmanager
async def standing_by(
    url: str, account: bytes, open_registry: OpenRegistry, *, candidate: Candidate | None = None
) -> AsyncIterator[Standby]:
    """Yield the role of the gateway with the key `account`. It competes from `Standby.active_store` on.

    Raises:
        OtherError: the URL is invalid.
    """
    try:
        address = StoreAddress.of(open_redis(url))
    except ValueError as error:
        raise OtherError(f"cannot use Redis at {public_url(url)}: {error}") from None
    reads = StoreClient(address, answer_s_max=LEASE_S / 4)
    details = {"account": encode_account(account)}
    candidate = candidate or Candidate()
    lease = RedisLease(address, keys.STANDBY, keys.ACTIVE_CLIENT_PREFIX, report=candidate.details, details=details)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(reads.close)
        stack.push_async_callback(lease.close)
        standby = Standby(lease, url, KeyCheck(reads, account, open_registry), candidate=candidate)
        await stack.enter_async_context(standby.candidate.competing(lease))
        yield standby
