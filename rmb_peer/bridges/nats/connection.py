"""One connection to NATS, kept up for as long as the bridge runs, with headers as bytes.

The library nats-py parses headers into a dictionary, which loses repeated names, and takes each message through a queue
and a task. `_Client.take` hands messages over as they came, and `write` sends commands as they are. Both use methods
that the library does not document; `tests/bridges/nats` runs them against a real server.
"""

import asyncio
import json
import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

import nats.errors
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

from rmb_peer.bridges.nats.login import NatsLogin, public
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.nats_tls import TlsEnforcingClient

T = TypeVar("T")

CONNECT_S_MAX = 5
"""Longest wait for each step of connecting to one server."""

ANSWER_S_MAX = 10.0
"""Longest wait for an answer of JetStream's API. Estimate: a busy cluster needs seconds to place a consumer."""

RETRY_S_FIRST, RETRY_S_MAX = 0.25, 10.0
"""Pauses between attempts to connect."""

PING_EVERY_S, PINGS_OUT_MAX = 5, 2
"""A server that is silent for 15 s is given up."""

_LOG = get_logger("bridge")


class NatsUnavailable(Exception):
    """The server is away or did not answer; trying again may help."""


class JetStreamRefused(Exception):
    """JetStream's API answered with an error.

    Attributes:
        code: the `err_code` of the server.
        text: its description.
    """

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code, self.text = code, text


class Raw(NamedTuple):
    """A message as it came."""

    subject: str
    reply: str
    headers: bytes
    payload: bytes


class _Client(TlsEnforcingClient):
    """The library's client, with a way past its queues, tasks and header dictionaries for subscriptions of our own."""

    def __init__(self) -> None:
        super().__init__()
        self._takers: dict[int, Callable[[Raw], None]] = {}
        self._releasing: set[asyncio.Task[None]] = set()

    async def take(self, subject: str, taker: Callable[[Raw], None]) -> Subscription:
        """Subscribe, and call `taker` with each message; it must be quick and not raise."""
        subscription = await self.subscribe(subject, cb=_nothing)
        if subscription._id in self._subs:  # the library swallows cancellations, so it may be released by now
            self._takers[subscription._id] = taker
        return subscription

    def release(self, subject: str) -> None:
        """Undo `take`, also one that was cancelled. It does not wait, so a cancellation cannot interrupt it."""
        for subscription in self._subs.values():
            if subscription.subject == subject:
                task = asyncio.create_task(self._unsubscribe(subscription))
                self._releasing.add(task)
                task.add_done_callback(self._releasing.discard)

    async def _unsubscribe(self, subscription: Subscription) -> None:
        with suppress(nats.errors.Error, OSError):  # the connection has ended, and the subscription with it
            await subscription.unsubscribe()
        self._takers.pop(subscription._id, None)

    async def _process_msg(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        taker = self._takers.get(sid)
        if taker is None:
            await super()._process_msg(sid, subject, reply, data, headers)
        else:
            taker(Raw(subject.decode(), reply.decode(), bytes(headers or b""), bytes(data)))

    async def write(self, commands: bytes) -> None:
        """Send commands of the protocol as they are."""
        await self._send_command(commands)
        if self._flush_queue is not None and self._flush_queue.empty():
            await self._flush_pending()


async def _nothing(message: Msg) -> None:
    """What the library is told to call; our messages do not get there."""


class NatsConnection:
    """Dials until it is connected, and again when the connection is lost.

    Attributes:
        up: set while it is connected.
        last_error: why it is not, in words; empty while it is.
        max_payload: the largest message that the server takes, headers included.
    """

    def __init__(self, login: NatsLogin) -> None:
        self._login = login
        self._client: _Client | None = None
        self._lost = asyncio.Event()
        self.up = asyncio.Event()
        self.last_error = "not connected yet"
        self.max_payload = 1024 * 1024

    async def run(self) -> None:
        """Keep the connection until cancelled."""
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            client = _Client()
            self._lost.clear()
            try:
                await self._connect(client)
            except (nats.errors.Error, OSError, TimeoutError, ValueError, EOFError) as error:
                self._down(f"{self._servers}: {_said(error)}")
                await _closed(client)
                await asyncio.sleep(pauses.next_s())
                continue
            pauses.reset()
            try:
                self._client, self.max_payload, self.last_error = client, client.max_payload, ""
                self.up.set()
                event(_LOG, logging.INFO, "connected to NATS", server=self._servers)
                await self._lost.wait()
                self._down(self.last_error or "the connection was lost")
            finally:
                self.up.clear()
                self._client = None
                await asyncio.shield(_closed(client))

    @property
    def _servers(self) -> str:
        return " ".join(public(server) for server in self._login.servers)

    def _down(self, why: str) -> None:
        if why != self.last_error:
            event(_LOG, logging.WARNING, "NATS is away", reason=why)
        self.last_error = why

    async def _connect(self, client: _Client) -> None:
        refused: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def on_error(error: Exception) -> None:
            self.last_error = _said(error)
            if not client.is_connected and not refused.done():
                refused.set_exception(error)

        async def on_closed() -> None:
            self._lost.set()

        connecting = asyncio.ensure_future(
            client.connect(
                **self._login.options(),
                allow_reconnect=False,
                connect_timeout=CONNECT_S_MAX,
                ping_interval=PING_EVERY_S,
                max_outstanding_pings=PINGS_OUT_MAX,
                error_cb=on_error,
                closed_cb=on_closed,
            )
        )
        try:
            await asyncio.wait({connecting, refused}, return_when=asyncio.FIRST_COMPLETED)
            if refused.done() and not connecting.done():
                refused.result()
            connecting.result()
        finally:
            refused.cancel()
            if not connecting.done():
                connecting.cancel()
                await asyncio.gather(connecting, return_exceptions=True)

    async def client(self) -> _Client:
        """The connection, when it is up."""
        while self._client is None:
            await self.up.wait()
        return self._client

    async def listen(self, subject: str, taker: Callable[[Raw], None]) -> None:
        """Call `taker` with each message on a subject, on every connection, until cancelled."""
        while True:
            client = await self.client()
            with suppress(nats.errors.Error, OSError):
                await client.take(subject, taker)
                await self._lost.wait()
            while self._client is client:  # noqa: ASYNC110 - for one step of `run`
                await asyncio.sleep(0)

    async def api(self, name: str, question: dict[str, Any] | None = None) -> dict[str, Any]:
        """Ask JetStream's API, `$JS.API.<name>`.

        Raises:
            NatsUnavailable: no answer.
            JetStreamRefused: the answer is an error.
        """
        payload = b"" if question is None else json.dumps(question).encode()
        reply = await self.request(f"$JS.API.{name}", payload)
        answer: dict[str, Any] = json.loads(reply.data)
        if error := answer.get("error"):
            raise JetStreamRefused(error.get("err_code", 0), error.get("description", "refused"))
        return answer

    async def request(self, subject: str, payload: bytes) -> Msg:
        """Ask for one answer.

        Raises:
            NatsUnavailable: none came.
        """
        return await self.calling(lambda client: client.request(subject, payload, timeout=ANSWER_S_MAX))

    async def calling(self, call: Callable[[_Client], Awaitable[T]]) -> T:
        """Call the library, for as long as the connection lives.

        Raises:
            NatsUnavailable: there is no connection, it was lost meanwhile, or the server did not answer.
        """
        client = self._client
        if client is None:
            raise NatsUnavailable(self.last_error)
        doing = asyncio.ensure_future(call(client))
        lost = asyncio.ensure_future(self._lost.wait())
        try:
            await asyncio.wait({doing, lost}, return_when=asyncio.FIRST_COMPLETED)
            if not doing.done():
                raise NatsUnavailable(self.last_error or "the connection was lost")
            return doing.result()
        except nats.errors.NoRespondersError:
            raise NatsUnavailable("JetStream does not answer: is it enabled on this server?") from None
        except (nats.errors.Error, OSError, TimeoutError) as error:
            raise NatsUnavailable(_said(error)) from None
        finally:
            lost.cancel()
            if not doing.done():
                doing.cancel()
                doing.add_done_callback(lambda ended: ended.cancelled() or ended.exception())


async def _closed(client: _Client) -> None:
    try:
        async with asyncio.timeout(CONNECT_S_MAX):
            await client.close()
    except (OSError, TimeoutError, nats.errors.Error):
        return  # it is gone, which is what was wanted


def _said(error: Exception) -> str:
    """What went wrong, in words."""
    return str(error).removeprefix("nats: ").strip("'\" ") or type(error).__name__
