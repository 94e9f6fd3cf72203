"""Tells the gateway the state of the entries, and learns from its status which tables it enforces."""

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

import orjson
from redis.asyncio import Redis
from redis.exceptions import ResponseError

from rmb_peer.commands.tunnelling.servers import Unavailable
from rmb_peer.connections.channels import REDIS_S_MAX
from rmb_peer.connections.gateway_link import GatewayLink
from rmb_peer.queues.keys import STATUS_LIVE
from rmb_peer.runtime.concurrency.tasks import end_tasks, is_set_within
from rmb_peer.runtime.tunnel_reports import QUESTION, REPORT, Question, Report, Verdict
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import AWAY, open_redis

LOOK_S_MIN = 0.02
LOOK_S_MAX = 1.0
"""Range of the pause between reads of the gateway's status. It is short after a change."""

TABLE_S_MAX = 3.0
"""Seconds for which a service waits for the gateway to load its table before it counts as failed."""

_NO_GATEWAY = "no gateway enforces its `allow`: start the gateway"
_NO_TABLE = "the gateway does not enforce its `allow`: run the gateway with this file; see `rmb-peer status`"


class Reporter:
    """One process's contact with whichever gateway is active.

    Attributes:
        changed: set it when the report has changed.
    """

    def __init__(self, redis_url: str, report: Callable[[], Report], follow: Callable[[str], None]) -> None:
        """`follow` gets the digest of the gateway's tables after each of its starts and reloads."""
        self._redis_url = redis_url
        self._report = report
        self._follow = follow
        self.changed = asyncio.Event()
        self._commands: list[str] = []
        self._obstacle = _NO_GATEWAY
        self._load = ""
        self._sent: object = None
        self._looked = asyncio.Event()
        self._link = GatewayLink(redis_url, self._on_message, self._on_link, Counter())
        self._questions: dict[str, asyncio.Future[Verdict]] = {}

    async def until_enforced(self, command: str) -> None:
        """Wait until the gateway has a table for `command`, or raise `Unavailable`."""
        try:
            async with asyncio.timeout(TABLE_S_MAX):
                while command not in self._commands:
                    await self._looked.wait()
        except TimeoutError:
            raise Unavailable(self._obstacle) from None

    async def allowed_as(self, twin: int, command: str) -> list[str]:
        """Ask the gateway, until it knows, which words of a table allow a twin."""
        id_ = secrets.token_hex(8)
        answered: asyncio.Future[Verdict] = asyncio.get_running_loop().create_future()
        self._questions[id_] = answered
        pause_s = LOOK_S_MIN
        try:
            while True:
                self._link.send(QUESTION, Question(id_, self._report().digest, twin, command).encode())
                await asyncio.wait([answered], timeout=pause_s)
                if answered.done():
                    verdict = answered.result()
                    self._on_loaded(verdict.digest, verdict.load)
                    return verdict.words
                pause_s = min(2 * pause_s, LOOK_S_MAX)
        finally:
            del self._questions[id_]

    async def run(self) -> None:
        """Keep the contact until cancelled."""
        redis = open_redis(self._redis_url)
        linking = asyncio.create_task(self._link.run())
        pause_s = LOOK_S_MIN
        try:
            while True:
                self.changed.clear()
                try:
                    async with asyncio.timeout(REDIS_S_MAX):
                        await self._look(redis)
                except AWAY as error:
                    self._obstacle = f"Redis cannot be used: {reason_of(error)}"
                except (ValueError, LookupError, TypeError):
                    self._commands = []
                    self._obstacle = _NO_GATEWAY
                pause_s = LOOK_S_MIN if await is_set_within(self.changed, pause_s) else min(1.5 * pause_s, LOOK_S_MAX)
        finally:
            await asyncio.gather(end_tasks([linking]), redis.aclose())

    def _on_link(self) -> None:
        self._sent = None
        self.changed.set()

    def _on_message(self, message: memoryview) -> None:
        if message[:1] == QUESTION:
            verdict = Verdict.decode(bytes(message[1:]))
            if (answered := self._questions.get(verdict.id)) is not None and not answered.done():
                answered.set_result(verdict)

    def _on_loaded(self, digest: str, load: str) -> None:
        if load != self._load:
            self._load = load
            self._follow(digest)

    async def _look(self, redis: Redis) -> None:
        live = orjson.loads(await redis.get(STATUS_LIVE) or b"{}")
        digest, load = (status := live["tunnels"])["loaded"]
        self._commands = status["commands"]
        self._obstacle = _NO_TABLE
        self._looked.set()
        self._looked.clear()
        self._on_loaded(digest, load)
        name = (report := self._report()).client_name
        if self._sent != (occasion := (name, name in status["heard"] or live["at_s"])):
            self._sent = occasion
            self._link.send(REPORT, report.encode())
        with suppress(ResponseError):  # the gateway then asks for the report again and again
            await redis.client_setname(name)
