"""Lets local programs reach the gateway's switch, and tells them how through Redis."""

import asyncio
import logging
import math
import os
import resource
import sys
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from redis.asyncio import Redis
from redis.exceptions import ResponseError

from rmb_peer.connections.channels import (
    ADVERT_CHANNEL,
    DROPPED,
    REDIS_S_MAX,
    RETRY_S,
    TOKEN_BYTES,
    Advert,
    ListChannel,
    Receiver,
    SocketChannel,
)
from rmb_peer.connections.switch import Send, Switch
from rmb_peer.queues.keys import CONNECTION_ADVERT, CONNECTION_TRUST
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.unix_socket import short_directory
from rmb_peer.runtime.tunnel_reports import QUESTION, REPORT
from rmb_peer.store.errors import cannot_save
from rmb_peer.store.full import Call, call_despite_full
from rmb_peer.store.heartbeats import Renewal
from rmb_peer.store.library import AWAY
from rmb_peer.streaming.wire import NO_ROUTE

ADVERT_EVERY_S = 5.0
ADVERT_TTL_S = 30
STRANGERS_MAX = 32
TOKEN_S_MAX = 10.0
"""Limits on the sockets that have not sent the token: their number, beyond which the oldest is closed, and time."""

DROPPING_S = 30.0
"""Seconds after a dropped frame for which the status reports a problem."""

_LOG = get_logger("gateway")


class Listener:
    """The gateway's socket and list for the frames of local programs."""

    def __init__(
        self,
        switch: Switch,
        redis: Redis,
        *,
        is_embedded: bool = False,
        on_report: Callable[[Hashable, bytes], None],
        answer: Callable[[bytes], bytes] = lambda _: b"",
    ) -> None:
        """`redis` is closed when `run` ends. `is_embedded`: that server never starts without a gateway."""
        self._is_embedded = is_embedded
        self._switch = switch
        self._redis = redis
        self._lists = ListChannel(redis, self._from_list, switch.counts)
        self._tokens = os.urandom(TOKEN_BYTES), os.urandom(TOKEN_BYTES)
        self._strangers: dict[SocketChannel, None] = {}
        self._programs: set[SocketChannel] = set()
        files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        self._programs_max = math.inf if files == resource.RLIM_INFINITY else files // 2
        self._socket_problem: str | None = None
        self._dropped = 0
        self._dropped_s = -math.inf
        self._on_report = on_report
        """Gets each report of `rmb-peer tunnels`, and no bytes when any program's socket has closed."""
        self._answer = answer
        """Returns the answer to a question of `rmb-peer tunnels`; no bytes if there is none yet."""
        self.is_known = asyncio.Event()
        """Set after the first attempt to tell programs of this gateway."""

    def status(self) -> dict[str, Any]:
        """Return the gateway's status of connections. Drops are dated by the first call that sees them."""
        programs = self._switch.programs()
        now_s = time.monotonic()
        counts = self._switch.counts
        if (dropped := counts[DROPPED] + counts["frame not sent"] - counts[NO_ROUTE]) > self._dropped:
            self._dropped = dropped
            self._dropped_s = now_s
        return {
            "open": len(programs),
            "through_lists": sum(not isinstance(program, SocketChannel) for program in programs),
            "dropped": dropped,
            "is_dropping": now_s - self._dropped_s < DROPPING_S,
            "socket_problem": self._socket_problem,
            "is_socket_full": self._is_full(),
        }

    def _is_full(self) -> bool:
        """Return whether programs hold all the files that the gateway can spare."""
        return len(self._programs) >= self._programs_max

    async def run(self) -> None:
        """Serve until cancelled. That resets no connection: the programs continue with the next gateway."""
        try:
            with _socket_address() as address:
                async with TaskGroup() as tasks:
                    tasks.create_task(self._lists.run())
                    server = await self._listen(address, tasks)
                    try:
                        await self._advertise(Advert("" if server is None else address, *self._tokens, self._lists.key))
                    finally:
                        self._switch.stop()
                        if server is not None:
                            server.close()
        finally:
            await self._redis.aclose()

    async def _listen(self, address: str, tasks: asyncio.TaskGroup) -> asyncio.Server | None:
        try:
            server = await asyncio.get_running_loop().create_unix_server(partial(self._accept, tasks), address)
            _open_to_all_users(address)
            return server
        except OSError as error:
            self._socket_problem = reason = error.strerror or str(error)
            event(_LOG, logging.WARNING, "no local socket, so connections use Redis lists", reason=reason)
            return None

    async def _advertise(self, advert: Advert) -> None:
        call: Call = self._redis.execute_command
        trust = (advert.key + self._switch.token).hex()
        values = {CONNECTION_TRUST: trust.encode(), CONNECTION_ADVERT: advert.encode()}
        renewals = {key: Renewal(call, key, ADVERT_TTL_S) for key in values}
        while True:
            every_s = ADVERT_EVERY_S
            with suppress(*AWAY):  # other parts of the gateway report a Redis outage
                async with asyncio.timeout(REDIS_S_MAX):
                    try:
                        for key, value in values.items():
                            if not (self._is_embedded and await renewals[key].renew(value)):
                                await call_despite_full(call, "SET", key, value, "EX", ADVERT_TTL_S)
                    except ResponseError as error:
                        if self._is_embedded and cannot_save(error):  # another Redis shares its channels among sites
                            every_s = RETRY_S
                            await call("PUBLISH", ADVERT_CHANNEL, b" ".join(values.values()))
            self.is_known.set()
            await next_tick(every_s)
            self._switch.review()

    def _from_list(self, sender: bytes, message: memoryview) -> None:
        self._from_program(sender, partial(self._lists.send, sender), message)

    def _from_program(self, program: Hashable, send: Send, message: memoryview) -> None:
        if message[:1] == REPORT:
            self._on_report(program, bytes(message[1:]))
        elif message[:1] == QUESTION:
            if verdict := self._answer(bytes(message[1:])):
                send(QUESTION, verdict)
        else:
            self._switch.from_program(program, send, message)

    def _accept(self, tasks: asyncio.TaskGroup) -> SocketChannel:
        def admit() -> Receiver:
            self._strangers.pop(channel, None)
            self._programs.add(channel)
            channel.send(self._tokens[1], b"")
            return partial(self._from_program, channel, channel.send)

        if len(self._strangers) >= STRANGERS_MAX:
            oldest = next(iter(self._strangers))
            del self._strangers[oldest]
            oldest.close()
        channel = SocketChannel(self._tokens[0], admit, self._switch.counts)
        if self._is_full():
            channel.close()  # the program then uses the lists
            return channel
        self._strangers[channel] = None
        tasks.create_task(self._watch(channel))
        return channel

    async def _watch(self, channel: SocketChannel) -> None:
        try:
            if not await is_set_within(channel.closed, TOKEN_S_MAX) and channel not in self._strangers:
                await channel.closed.wait()
            if channel.was_admitted:
                self._switch.program_ended(channel)
                self._on_report(channel, b"")
        finally:
            self._strangers.pop(channel, None)
            self._programs.discard(channel)
            channel.close()


async def expire_former_advert(redis: Redis) -> None:
    """Give the keys of an earlier gateway their normal life, after an embedded Redis has loaded them from its file."""
    for key in (CONNECTION_TRUST, CONNECTION_ADVERT):
        with suppress(ResponseError):  # its disk is full; `Listener` replaces the keys when there is room
            await redis.expire(key, ADVERT_TTL_S)


def _open_to_all_users(address: str) -> None:
    """Give a socket file the rights of an abstract socket. The token decides who may use it."""
    if not address.startswith("\0"):
        Path(address).chmod(0o666)


@contextmanager
def _socket_address() -> Iterator[str]:
    """Yield a new address. Other users can connect, and on Linux, where it is abstract, the containers of a pod."""
    if sys.platform == "linux":
        yield f"\0rmb-peer-{os.urandom(12).hex()}"
    else:
        with short_directory() as folder:
            folder.chmod(0o711)
            yield f"{folder}/socket"
