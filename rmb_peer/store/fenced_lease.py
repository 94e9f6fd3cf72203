"""A lease whose former holders cannot change Redis (see `fence`), and the list of the processes that compete for it.

The Redis keys are `KEY` (the holder and its epoch; expires), `KEY:state` (the last epoch and a count of renewals) and
`KEY:members` (the competing processes).
"""

import json
import os
import secrets
import socket
from collections.abc import Callable, Mapping
from typing import Any

from redis import exceptions

from rmb_peer import __version__
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import StoreCause, demoted, is_unknown_reply, reason_of, store_cause
from rmb_peer.store.fence import Fence, state_key
from rmb_peer.store.lease import LEASE_S, BaseLease
from rmb_peer.store.lease_members import FORGET_S, Member, members_key, members_of
from rmb_peer.store.replicas import CannotConfirm
from rmb_peer.store.scripts import lua

_STEP = lua("lease_step.lua", FORGET_MS=FORGET_S * 1000)
"""Lua script that runs one step (watch, acquire, renew, release or leave) and records the caller as a member.

An epoch is at least Redis's time in milliseconds, so it also grows after a restore. A holder whose key has vanished
gets it back, unless another process has held the lease since. A release may name the next holder, for which
the key is then reserved.
"""

_NO_CLIENT_ID = 2**62


class CannotFence(Exception):
    """Redis denies a command that the fence needs."""


def process_details() -> dict[str, Any]:
    """Return the details that every member reports."""
    return {"host": socket.gethostname(), "pid": os.getpid(), "version": __version__}


def lease_keys(key: str) -> tuple[str, str, str]:
    """Return all Redis keys of the lease `key`."""
    return key, state_key(key), members_key(key)


class RedisLease(BaseLease):
    """A lease with an epoch and a fence. The work must put each of its Redis clients behind `fence`.

    Attributes:
        members: the competing processes, including this one, as of the last response from Redis.
        report: returns further details of this process, at each step.
        successor: the `id` of the member for which the next `release` reserves the lease, for one lease duration.
        trouble: why the last step failed; `None` if it succeeded.
        rolled_back: set when Redis turns out to have lost data; the caller may reset it.
    """

    def __init__(
        self,
        address: StoreAddress,
        key: str,
        client_prefix: str,
        *,
        report: Callable[[], dict[str, Any]],
        details: Mapping[str, Any] | None = None,
        lease_s: float = LEASE_S,
    ) -> None:
        """Create the lease without connecting.

        Args:
            address: the Redis server, without a fence.
            key: the lease's Redis key.
            client_prefix: the start of the holders' connection names, without spaces. The holder closes all other
                connections to its database whose names start with it, so it must be unique to `key`.
            report: see the attribute.
            details: JSON values that describe this process to the other members.
            lease_s: the lease duration without renewal.
        """
        super().__init__(key, lease_s=lease_s)
        self.members: list[Member] = []
        self.report = report
        self.successor = ""
        self.trouble: str | None = None
        self.rolled_back = False
        self._client = StoreClient(address, answer_s_max=lease_s / 4)
        self._database = next((str(command[1]) for command in address.hello if command[0] == "SELECT"), "0")
        self._client_prefix = client_prefix
        self._holder = secrets.token_hex(8)
        self._details = {**process_details(), "id": self._holder, **(details or {})}
        self._fence: Fence | None = None
        self._last_epoch = 0
        self._renewals = 0
        self._had_rights = False

    @property
    def fence(self) -> Fence:
        """The fence of the current term, which lasts from a successful `take` until `release`."""
        if self._fence is None:
            raise RuntimeError("the lease is not held")
        return self._fence

    async def check_rights(self) -> None:
        """Check that Redis allows the commands that the fence needs.

        Raises:
            CannotFence: it does not.
            exceptions.RedisError: Redis is unavailable.
        """
        for command in (("CLIENT", "SETNAME", ""), ("CLIENT", "LIST"), ("CLIENT", "KILL", "ID", _NO_CLIENT_ID)):
            try:
                await self._client.call(command)
            except exceptions.ResponseError as error:
                if isinstance(error, (*demoted(), CannotConfirm)) or store_cause(error) is StoreCause.BUSY:
                    raise  # not about this command
                if self._had_rights and is_unknown_reply(reason_of(error)):
                    raise  # it has worked before, so this is an outage
                raise CannotFence(
                    f"--standby needs the Redis command CLIENT {command[1]}, to disconnect a process that has been "
                    f"replaced; allow it (+client in the user's ACL), or run without --standby. Redis reports: {error}"
                ) from None
        self._had_rights = True

    async def watch(self) -> bool:
        """Report this process as a waiting member, and return whether it could acquire the lease now.

        Raises:
            exceptions.RedisError: Redis is unavailable.
        """
        (token,) = await self._step("watch")
        return not token or token.startswith(self._holder)

    async def clients(self, prefix: str) -> list[dict[str, str]]:
        """Return the CLIENT LIST entries of the lease's database whose names start with `prefix`.

        Raises:
            exceptions.RedisError: Redis is unavailable.
        """
        return self._named(await self._client.call(("CLIENT", "LIST")), prefix)

    async def close(self) -> None:
        """Release the lease, leave the list of members and disconnect."""
        await self._end("leave")
        await self._client.close()

    async def _claim(self) -> bool:
        fence = self._fence
        if fence is None:
            (token,) = await self._step("acquire", str(self._last_epoch))
            if not token.startswith(self._holder):
                return False
            self._last_epoch = int(token.rpartition("-")[2])
            fence = Fence(self.name, token, self._last_epoch, self._client_prefix + token)
        # The list comes first: a renewal after it proves that no listed connection belongs to a successor. Each renewal
        # repeats this, because a failover may lead to a server that still has connections of a former holder.
        listed, token = await self._step("renew", fence.token, ("CLIENT", "LIST"))
        if token != fence.token:
            return False
        kills: list[Command] = [
            ("CLIENT", "KILL", "ID", client["id"], "ADDR", client["addr"])
            for client in self._named(listed, self._client_prefix)
            if client["name"] != fence.client_name
        ]
        if kills:
            await self._client.call_many(kills)
        self._fence = fence
        return True

    async def _give_up(self) -> None:
        successor, self.successor = self.successor, ""
        await self._end("release", successor)

    async def _end(self, step: str, successor: str = "") -> None:
        self._fence = None
        self._until_s = 0.0
        await self._attempt(self._step(step, successor))

    async def _step(self, step: str, token: str = "", *before: Command) -> list[Any]:
        """Run one step of the script. Return the replies to the commands `before` it, and the lease's value."""
        keys = lease_keys(self.name)
        details = json.dumps(self._details | self.report())
        script = ("EVAL", _STEP, len(keys), *keys, self._holder, step, token, self._milliseconds, details)
        try:
            *replies, (current, found, renewals, now_ms, members) = await self._client.call_many([*before, script])
        except exceptions.RedisError as error:
            self.trouble = reason_of(error)
            raise
        self.trouble = None
        self.rolled_back |= found < self._renewals
        self._renewals = renewals
        self.members = members_of(current, dict(zip(members[::2], members[1::2], strict=True)), now_ms / 1000)
        return [*replies, current.decode(errors="replace")]

    def _named(self, listed: bytes, prefix: str) -> list[dict[str, str]]:
        lines = [line for line in listed.decode(errors="replace").splitlines() if f" name={prefix}" in line]
        clients = [dict(field.partition("=")[::2] for field in line.split()) for line in lines]
        return [client for client in clients if client.get("db") == self._database]
