"""The gateway's listeners for applications, which follow the logins that are stored in its embedded Redis.

Redis cannot listen there itself: it has one port and one socket, and admits its default user on both or on neither.
"""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import orjson
from redis.exceptions import ResponseError

from rmb_peer.apps.forwarder import LAST_REPLIES_S_MAX
from rmb_peer.apps.forwarder_process import ForwarderProcess, Report
from rmb_peer.apps.listening import file_at, listen, remove_unused
from rmb_peer.apps.logins import APPLIED, CHANGED, LOGINS, SEEN, Login, read_logins
from rmb_peer.apps.passwords import Account
from rmb_peer.apps.rights import acl_rules
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks, is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.library import AWAY, open_redis

CONNECTIONS_MAX = 8000
"""Maximum connections of all applications. Redis accepts 10,000, and the gateway needs some.

As many may wait to log in, because pools open all theirs at once. A further one ends the oldest of those.
"""

RETRY_S = 5.0
RECONNECT_S = 0.2
START_S_MAX = 5.0
WARN_EVERY_S = 60.0

REFUSAL_SHOWN_S = 60.0
"""How long a refused connection remains a problem."""

_LOG = get_logger("apps")


class Entrance:
    """Admits applications to the embedded Redis in the directory `data`.

    Attributes:
        problems: by address, why applications cannot connect there. It is updated in place.
    """

    def __init__(self, data: Path) -> None:
        self.problems: dict[str, str] = {}
        self._data = data
        self._url = url_in(data)
        self._logins: list[Login] = []
        self._stored: dict[bytes, bytes] = {}
        self._listeners: dict[tuple[str, int | None], socket.socket] = {}
        self._files: dict[str, tuple[int, int] | None] = {}
        self._forwarder: ForwarderProcess | None = None
        self._tasks: TaskSet[asyncio.Task[None]] = TaskSet()
        self._refusals: dict[str, tuple[float, str]] = {}
        self._applying = asyncio.Lock()
        self._applied = asyncio.Event()
        self._rejected = 0
        self._warn_at_s = 0.0

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Listen during the block. Stop Redis inside it, so that its last replies still reach the applications."""
        self._tasks.keep(asyncio.create_task(self._follow()))
        try:
            await is_set_within(self._applied, START_S_MAX)
            yield
        finally:
            await end_tasks(self._tasks)
            await self._stop_forwarder()
            self._logins = []
            await self._apply()

    async def keep_logins(self) -> None:
        """Write the logins back if Redis was flushed since the last check. Call it before Redis stops."""
        if self._logins:
            with suppress(TimeoutError, *AWAY):
                async with asyncio.timeout(LAST_REPLIES_S_MAX), open_redis(self._url) as redis:
                    await _read_or_restore(redis, self._stored)

    async def _follow(self) -> None:
        while True:
            redis: Any = open_redis(self._url)
            with suppress(*AWAY):  # other tasks report that
                async with redis, redis.pubsub() as changes:
                    await changes.subscribe(CHANGED)  # its confirmation is the first message
                    self._stored = {}  # a login may have been removed while there was no subscription
                    while True:
                        message = await changes.get_message(timeout=RETRY_S if self._logins else None)
                        self._stored = await _read_or_restore(redis, self._stored)
                        self._logins = read_logins(self._stored)
                        unserved = await self._apply()
                        if message and message["type"] == "message":
                            await redis.publish(APPLIED.encode() + message["data"], orjson.dumps(unserved))
            await asyncio.sleep(RECONNECT_S)

    async def _apply(self) -> dict[str, str]:
        """Serve the current logins. Return, by address, why nothing is served there."""
        async with self._applying:
            wanted = {(one.address, one.group) for one in self._logins}
            intact = {(address, group) for address, group in wanted if file_at(address) == self._files.get(address)}
            for address, group in self._listeners.keys() - intact:
                self._listeners.pop((address, group)).close()
                await self._instruct()  # the forwarder has the listener too
                remove_unused(address, self._data)
            unserved = {}
            for address, group in wanted - self._listeners.keys():
                try:
                    self._listeners[address, group] = listener = listen(address, group, self._data)
                    self._files[address] = file_at(address)
                    listener.listen(CONNECTIONS_MAX)
                    event(_LOG, logging.INFO, "listening for applications", address=address)
                except (OSError, ValueError, OverflowError) as error:
                    unserved[address] = getattr(error, "strerror", None) or str(error)
            unserved |= await self._instruct()
            if not wanted:
                await self._stop_forwarder()
            self._show(unserved)
            self._applied.set()
            return unserved

    async def _instruct(self) -> dict[str, str]:
        """Give the forwarder the listeners and logins; start it if necessary. Return any failure, by address."""
        addresses = [address for address, _ in self._listeners]
        accounts = [Account(one.user, one.digest, one.address, " ".join(acl_rules(one.digest))) for one in self._logins]
        settings = {
            "addresses": addresses,
            "accounts": [list(account) for account in accounts],
            "connections_max": CONNECTIONS_MAX,
        }
        try:
            if self._forwarder is None and addresses:
                self._forwarder = await ForwarderProcess.start(unquote(self._url.removeprefix("unix://")))
                self._tasks.keep(asyncio.create_task(self._replace_at_end(self._forwarder)))
            if self._forwarder is not None:
                self._note(await self._forwarder.apply(list(self._listeners.values()), settings))
        except (OSError, EOFError) as error:
            await self._stop_forwarder()
            reason = getattr(error, "strerror", None) or "no response"
            return dict.fromkeys(addresses, f"the process that forwards their connections failed: {reason}")
        return {}

    async def _replace_at_end(self, forwarder: ForwarderProcess) -> None:
        code = await forwarder.process.wait()
        async with self._applying:
            if forwarder is not self._forwarder:
                return
            event(_LOG, logging.ERROR, "the forwarder for applications has ended; starting another", exit_code=code)
            await self._stop_forwarder()
        await asyncio.sleep(RECONNECT_S)
        await self._apply()

    async def _stop_forwarder(self) -> None:
        if self._forwarder is not None:
            await self._forwarder.stop()
            self._forwarder = None

    def _note(self, report: Report) -> None:
        now_s = asyncio.get_running_loop().time()
        for address, reason in report.refused.items():
            self._refusals[address] = (now_s, reason)
        for address, (count, reason) in report.rejected.items():
            self._rejected += count
            if now_s >= self._warn_at_s:
                self._warn_at_s = now_s + WARN_EVERY_S
                text = "rejected an application's connection"
                event(_LOG, logging.WARNING, text, address=address, reason=reason, since_start=self._rejected)

    def _show(self, unserved: dict[str, str]) -> None:
        for address, reason in unserved.items() - self.problems.items():
            event(_LOG, logging.ERROR, "cannot listen for applications", address=address, reason=reason)
        since_s = asyncio.get_running_loop().time() - REFUSAL_SHOWN_S
        addresses = {address for address, _ in self._listeners}
        self.problems.clear()
        for address, (at_s, reason) in self._refusals.items():
            if at_s > since_s and address in addresses:
                self.problems[address] = reason
        self.problems.update(unserved)


async def _read_or_restore(redis: Any, before: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Return the hash `LOGINS`. If Redis was flushed since it held `before`, first write those logins back."""
    stored: dict[bytes, bytes] = await redis.hgetall(LOGINS)
    if SEEN not in stored and (stored or SEEN in before):
        writes = redis.pipeline()
        for name, value in (before if SEEN in before else {SEEN: b""}).items():
            writes.hsetnx(LOGINS, name, value)
        with suppress(ResponseError):  # a full Redis, which other tasks report, must still admit its readers
            *_, stored = await writes.hgetall(LOGINS).execute()
    return stored
