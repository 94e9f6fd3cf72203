"""Applies the replicated log (px) to a relay's copy of the registry in Redis, from where that copy left off."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

from relay.registry.reader import until_happened
from relay.registry.replicated.log import RegistryLog
from relay.registry.replicated.migration import bring_in_earlier
from relay.registry.replicated.replica import BadCheckpoint, Position, RegistryReplica, checksum_of, position_of
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.px.node import Node
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.errors import StoreCause, store_cause

LOOK_S = 1.0
"""Seconds that the follower waits for new log entries before it checks the registry's copy in Redis again.

This lets an idle follower notice that Redis has lost data, and restore the copy.
"""

RETRY_S = 0.1

_LOG = get_logger("relay.registry")


class CannotFollow(Exception):
    """The replicated log cannot be applied to this relay's copy of the registry until an operator acts.

    The error message explains what to do.
    """


class Follower:
    """Task that applies the committed entries of the replicated log (px) to this relay's copy of the registry in Redis.

    Attributes:
        number: the number of the last log entry that is known to have been applied.
    """

    def __init__(
        self,
        redis: Any,
        node: Node,
        log: RegistryLog,
        socket: Path,
        changed: Callable[[], None],
        *,
        replica: type[RegistryReplica] = RegistryReplica,
    ) -> None:
        """Create the task that applies the entries of `log`, the replicated log, to the copy of the registry in
        `redis`.

        `socket`, the px member's Unix socket, is recorded in Redis so that CLI commands can find it. `changed` is
        called after new entries have been applied. `replica` applies them.
        """
        self._replica = replica
        self._redis = redis
        self._node = node
        self._log = log
        self._socket = socket
        self._changed = changed
        self._socket_noted = False
        self.number = 0

    async def run(self) -> None:
        """Apply new entries of the replicated log to the copy of the registry in Redis until cancelled, retrying while
        Redis is unavailable.

        Raises:
            CannotFollow: operator action is needed; the copy is left unchanged.
        """
        if not self._node.status()["cluster"]:
            event(_LOG, logging.INFO, "the registry waits for the other relays; `px status` lists the missing members")
        while not (cluster := self._node.status()["cluster"]):  # noqa: ASYNC110 - px has no event for it
            await asyncio.sleep(RETRY_S)
        copy = self._replica(self._redis, cluster)
        trouble = ""
        while True:
            self._log.grown.clear()
            try:
                await self._follow(copy, cluster)
            except RegistryUnavailable as error:
                if error.detail != trouble and store_cause(error) is not StoreCause.COPY_MOVED:
                    event(_LOG, logging.WARNING, "cannot update the registry replica, retrying", reason=error.detail)
                trouble = error.detail
                await asyncio.sleep(RETRY_S)
            except BadCheckpoint as error:
                raise CannotFollow(
                    f"a snapshot of the registry was rejected ({error}): check the member that sent it"
                ) from None
            else:
                trouble = ""
                await until_happened(LOOK_S, self._log.grown)

    async def _follow(self, copy: RegistryReplica, cluster: str) -> None:
        position = await position_of(self._redis)
        if position.cluster == cluster and await self._log_went_back(position):
            text = "the px cluster went back to an earlier state; rebuilding the copy and resubmitting its twins"
            event(_LOG, logging.ERROR, text, copy_at=position.number, log_at=self._log.last)
            await copy.abandon(position.number)
            position = await position_of(self._redis)
        if position.cluster != cluster or not position.whole:
            await self._node.read()
            await self._check_no_clash()
            await copy.begin()
            self.number = (await position_of(self._redis)).number
            await self._apply_all(copy)
            await bring_in_earlier(self._redis, self._node.submit, lambda: self._apply_all(copy), copy=copy)
            await self._note_socket()
            await copy.mark_whole(self.number)
            event(_LOG, logging.INFO, "the registry replica has caught up", cluster=cluster, number=self.number)
            return
        if not self._socket_noted:
            await self._note_socket()
        self.number = position.number
        await self._apply_all(copy)

    async def _log_went_back(self, position: Position) -> bool:
        """Return whether the px log was rolled back: the replica has applied an entry that the log no longer has."""
        log = self._log
        number = position.number
        if number > log.last:  # only a quorum read distinguishes a lagging member from a cluster rollback
            self.number = number
            await self._node.read()
        if number > log.last:
            return True
        return number > log.base and position.checksum not in ("", checksum_of(number, log.entry(number)))

    async def _note_socket(self) -> None:
        await answer_of(self._redis.hset(keys.AGREED_POSITION, "socket", bytes(self._socket.absolute())))
        self._socket_noted = True

    async def _check_no_clash(self) -> None:
        """Raise `CannotFollow` if two separate registries would be merged.

        That is the case if Redis holds an unreplicated registry and the replicated registry is not empty. The two may
        have given the same id to different twins. Merging them would give one twin's messages and relay access to the
        other.
        """
        is_copy = await answer_of(self._redis.exists(keys.AGREED_POSITION))
        if self._log.last and not is_copy and await answer_of(self._redis.exists(keys.REGISTRY_ACCOUNTS)):
            raise CannotFollow(
                "this Redis has a registry of its own, and the replicated one is already in use: join with an empty "
                "Redis, or continue with --registry hosted. Nothing was changed"
            )

    async def _apply_all(self, copy: RegistryReplica) -> None:
        log = self._log
        before = self.number
        while self.number < log.last:
            if self.number < (base := log.base):
                await copy.load(self.number, base, log.checkpoint)
                self.number = base
            else:
                await copy.apply(self.number + 1, log.entry(self.number + 1))
                self.number += 1
        if self.number != before:
            self._changed()
        if log.wants_checkpoint and self.number == log.last:
            log.compact(self.number, await copy.dump(self.number))
