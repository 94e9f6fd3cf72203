"""A program's link to its gateway: the local socket if it can be reached, and otherwise Redis lists."""

import asyncio
import binascii
import logging
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, cast

from redis.exceptions import ResponseError

from rmb_peer.connections.channels import (
    ADVERT_CHANNEL,
    DROPPED,
    REDIS_S_MAX,
    RETRY_S,
    Advert,
    ListChannel,
    Receiver,
    SocketChannel,
)
from rmb_peer.connections.connection import Send
from rmb_peer.connections.core.frames import NO_END, Kind, message_head
from rmb_peer.queues.keys import CONNECTION_ADVERT, CONNECTION_TRUST
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.tasks import end_tasks, finish, is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.errors import cannot_save
from rmb_peer.store.library import AWAY, open_redis
from rmb_peer.store.url import APP_USER_PREFIX

LAST_WORDS_S_MAX = 2.0
"""Timeout for pushing the last resets to Redis when the program stops."""

LATER_S = 0.01
"""Seconds for which a message that is not urgent waits for the next one."""

_LOG = get_logger("connections")


class GatewayLink:
    """Follows the active gateway through restarts and takeovers.

    Attributes:
        takes_services: whether the link is the gateway's socket, on which it can be told of services.
        takes_openings: whether openings may use it too.
    """

    def __init__(
        self,
        redis_url: str,
        on_message: Receiver,
        on_link: Callable[[], None],
        counts: Counter[str],
        on_closed: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_link` is called whenever a gateway has been reached that does not know the program's ends yet.

        `on_closed` is called whenever the socket has closed.
        """
        self.takes_services = self.takes_openings = False
        self._on_closed = on_closed
        self._redis = open_redis(redis_url)
        self._on_message = on_message
        self._on_link = on_link
        self._counts = counts
        self._send: Send | None = None
        self._hurry = SingleWaiterEvent()
        self._looked = asyncio.Event()
        self._advert: Advert | None = None
        self._published_trust = b""
        self._is_application = (self._redis.connection_pool.connection_kwargs.get("username") or "").startswith(
            APP_USER_PREFIX
        )
        self._later: list[tuple[bytes, bytes]] = []
        self._later_timer: asyncio.TimerHandle | None = None

    def send(self, head: bytes, frame: bytes) -> None:
        """Pass a message to the gateway, or drop it if there is none."""
        self.flush()
        if self._send is None:
            self._counts[DROPPED] += 1
        else:
            self._send(head, frame)

    def send_later(self, head: bytes, frame: bytes) -> None:
        """Send a message with the next one, or after `LATER_S`. Each process on their way then wakes only once."""
        self._later.append((head, frame))
        if self._later_timer is None:
            self._later_timer = asyncio.get_running_loop().call_later(LATER_S, self.flush)

    def flush(self) -> None:
        """Send the messages that wait."""
        if self._later_timer is not None:
            self._later_timer.cancel()
            messages, self._later, self._later_timer = self._later, [], None
            for message in messages:
                self.send(*message)

    @property
    def is_linked(self) -> bool:
        """Whether a gateway is reached at this moment."""
        return self._send is not None

    async def is_available(self) -> bool:
        """Return whether a gateway that carries connections has run in the last half minute."""
        if self._send is None:
            for _ in range(2):  # the first look may have begun before this call
                self._hurry.set()
                await self._looked.wait()
                if self._send is not None:
                    break
        return self._send is not None

    async def run(self) -> None:
        """Keep the link until cancelled."""
        try:
            while True:
                if (advert := await self._look()) is not None and not await self._use_socket(advert):
                    await self._use_lists(advert)
                elif advert is None:
                    self._use(None)
                    await is_set_within(self._hurry, RETRY_S)
        finally:
            await self._redis.aclose()

    async def _look(self, otherwise: Advert | None = None) -> Advert | None:
        self._hurry.clear()
        with suppress(*AWAY):
            async with asyncio.timeout(REDIS_S_MAX):
                return Advert.decode(await self._published() or await self._redis.get(CONNECTION_ADVERT))
        return otherwise

    async def _published(self) -> bytes:
        """Return the advert that the gateway publishes if Redis cannot save it; otherwise no bytes."""
        self._published_trust = advert = b""
        if not self._is_application and await self._cannot_save():
            with suppress(TimeoutError, ResponseError):
                async with self._redis.pubsub() as channel, asyncio.timeout(2 * RETRY_S):
                    await channel.subscribe(ADVERT_CHANNEL)
                    while not advert:
                        if message := await channel.get_message(ignore_subscribe_messages=True, timeout=RETRY_S):
                            self._published_trust, _, advert = message["data"].partition(b" ")
        return advert

    async def _cannot_save(self) -> bool:
        try:
            await cast(Awaitable[Any], self._redis.ping())
        except ResponseError as error:
            return cannot_save(error)
        return False

    def _use(self, send: Send | None) -> None:
        self._send = send
        if send is not None:
            self._on_link()
        looked, self._looked = self._looked, asyncio.Event()
        looked.set()

    async def _use_socket(self, advert: Advert) -> bool:
        """Use the socket until it closes. Return false if it cannot be reached."""

        def admit() -> Receiver:
            timer.cancel()
            self._advert = advert
            event(_LOG, logging.DEBUG, "connections use the gateway's local socket")
            self.takes_services = True
            self.takes_openings = bool(token)
            if token:
                channel.send(message_head(Kind.TRUST, NO_END), token)
            self._use(channel.send)
            return self._on_message

        token = await self._token_of(advert)
        loop = asyncio.get_running_loop()
        channel = SocketChannel(advert.gateway_token, admit, self._counts)
        connected = socket.socket(socket.AF_UNIX)
        connected.setblocking(False)
        try:
            connected.connect(advert.socket)  # it does not block; uvloop cannot connect to an abstract address
        except (OSError, ValueError):
            connected.close()
            return False
        await loop.create_unix_connection(lambda: channel, sock=connected)
        timer = loop.call_later(REDIS_S_MAX, channel.close)
        try:
            channel.send(advert.program_token, b"")
            await channel.closed.wait()
        finally:
            timer.cancel()
            channel.close()
            self._send = None
            self.takes_services = self.takes_openings = False
            self._on_closed()
        await asyncio.sleep(RETRY_S / 10)
        return channel.was_admitted

    async def _token_of(self, advert: Advert) -> bytes:
        """Return this gateway's token for openings; empty if it has none, or the login may not read it."""
        if self._is_application:
            return b""  # an attempt would appear in the server's ACL log
        with suppress(ValueError, *AWAY):
            async with asyncio.timeout(REDIS_S_MAX):
                stored = binascii.unhexlify(self._published_trust or await self._redis.get(CONNECTION_TRUST) or b"")
            if stored.startswith(advert.key):
                return stored.removeprefix(advert.key)
        return b""

    async def _use_lists(self, advert: Advert) -> None:
        """Use the lists until another gateway, or none, is active."""

        def received(sender: bytes, message: memoryview) -> None:
            if sender == advert.key:
                self._on_message(message)

        if advert != self._advert:  # otherwise the gateway has just stopped
            event(_LOG, logging.INFO, "the gateway's local socket is not reachable, so connections use Redis lists")
        lists = ListChannel(self._redis, received, self._counts)
        task = asyncio.create_task(lists.run())
        try:
            self._use(partial(lists.send, advert.key))
            while await self._look(advert) == advert:  # noqa: ASYNC110 - Redis cannot announce the change
                await asyncio.sleep(RETRY_S)
        finally:
            self._send = None
            await finish(_push_last(lists, task), LAST_WORDS_S_MAX)  # a program that stops cancels this repeatedly


async def _push_last(lists: ListChannel, running: "asyncio.Task[None]") -> None:
    await end_tasks([running])
    with suppress(TimeoutError):
        async with asyncio.timeout(LAST_WORDS_S_MAX):
            await lists.flush()
