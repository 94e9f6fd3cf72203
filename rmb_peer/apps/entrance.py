"""The gateway's listeners for applications, which follow the logins that are stored in its embedded Redis.

Redis cannot listen there itself: it has one port and one socket, and admits its default user on both or on neither.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import orjson
from redis.exceptions import ResponseError

from rmb_peer.apps.listening import listen, remove_unused
from rmb_peer.apps.logins import APPLIED, CHANGED, LOGINS, SEEN, Login, read_logins
from rmb_peer.apps.session import Rejected, Session
from rmb_peer.embedded.valkey import url_in
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks, is_set_within
from rmb_peer.store.library import AWAY, open_redis

STRANGERS_MAX = 512
"""Maximum connections that have not logged in. A further one ends the oldest, so idle ones lock nobody out."""

CONNECTIONS_MAX = 8000
"""Maximum connections of all applications. Redis accepts 10,000, and the gateway needs some."""

RETRY_S = 5.0
RECONNECT_S = 0.2
START_S_MAX = 5.0
LAST_REPLIES_S_MAX = 1.0
WARN_EVERY_S = 60.0

_LOG = get_logger("apps")


class Entrance:
    """Admits applications to the embedded Redis in the directory `data`.

    Attributes:
        problems: by address, why the gateway does not listen there. It is updated in place.
    """

    def __init__(self, data: Path) -> None:
        self.problems: dict[str, str] = {}
        self._data = data
        self._url = url_in(data)
        self._logins: list[Login] = []
        self._stored: dict[bytes, bytes] = {}
        self._servers: dict[tuple[str, int | None], asyncio.Server] = {}
        self._sessions: dict[Session, asyncio.Task[None]] = {}
        self._strangers: dict[Session, None] = {}
        self._applied = asyncio.Event()
        self._rejected = 0
        self._warn_at_s = 0.0

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Listen during the block. Stop Redis inside it, so that its last replies still reach the applications."""
        following = asyncio.create_task(self._follow())
        try:
            await is_set_within(self._applied, START_S_MAX)
            yield
        finally:
            await end_tasks([following])
            if tasks := [task for session, task in self._sessions.items() if session.login]:
                await asyncio.wait(tasks, timeout=LAST_REPLIES_S_MAX)
            await self._apply([])
            await end_tasks(list(self._sessions.values()))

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
                        await self._apply(read_logins(self._stored))
                        if message and message["type"] == "message":
                            await redis.publish(APPLIED.encode() + message["data"], orjson.dumps(self.problems))
            await asyncio.sleep(RECONNECT_S)

    async def _apply(self, logins: list[Login]) -> None:
        self._logins = logins
        wanted = {(one.address, one.group) for one in logins}
        problems = {}
        for session in self._sessions:
            if session.login is not None and session.login not in logins:
                session.abort()
        for address, group in self._servers.keys() - wanted:
            self._servers.pop((address, group)).close()
            remove_unused(address, self._data)
        for address, group in wanted - self._servers.keys():
            start: Any = asyncio.start_server if group is None else asyncio.start_unix_server
            try:
                self._servers[address, group] = await start(
                    partial(self._accept, address), sock=listen(address, group, self._data), backlog=STRANGERS_MAX
                )
                event(_LOG, logging.INFO, "listening for applications", address=address)
            except (OSError, ValueError, OverflowError) as error:
                problems[address] = reason = getattr(error, "strerror", None) or str(error)
                if address not in self.problems:
                    event(_LOG, logging.ERROR, "cannot listen for applications", address=address, reason=reason)
        self.problems.clear()
        self.problems.update(problems)
        self._applied.set()

    def _accept(self, address: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._strangers) >= STRANGERS_MAX:
            del self._strangers[oldest := next(iter(self._strangers))]
            oldest.abort()
            self._note_rejected(address, "too many connections have not logged in")
        session = Session(reader, writer)
        self._strangers[session] = None
        self._sessions[session] = asyncio.create_task(self._serve(address, session))

    async def _serve(self, address: str, session: Session) -> None:
        def logins() -> list[Login]:
            return [one for one in self._logins if one.address == address]

        def admit() -> None:
            self._strangers.pop(session, None)
            if len(self._sessions) - len(self._strangers) > CONNECTIONS_MAX:
                raise Rejected("max number of clients reached")

        try:
            if reason := await session.run(unquote(self._url.removeprefix("unix://")), logins, admit):
                self._note_rejected(address, reason)
        finally:
            del self._sessions[session]
            self._strangers.pop(session, None)

    def _note_rejected(self, address: str, reason: str) -> None:
        self._rejected += 1
        if (now_s := asyncio.get_running_loop().time()) >= self._warn_at_s:
            self._warn_at_s = now_s + WARN_EVERY_S
            text = "rejected an application's connection"
            event(_LOG, logging.WARNING, text, address=address, reason=reason, since_start=self._rejected)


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
