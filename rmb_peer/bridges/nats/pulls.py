"""Pull requests to one JetStream consumer: one at a time, limited by count and bytes, with heartbeat monitoring."""

import asyncio
import json
from collections import deque
from collections.abc import Callable
from typing import Any

from nats.protocol.command import pub_cmd

from rmb_peer.bridges.nats.connection import NatsConnection, NatsDenied, NatsUnavailable
from rmb_peer.runtime.nats_causes import NatsCause, nats_cause
from rmb_peer.transport.nats_client import Client, Denial, Raw

HEARTBEAT_S = 2.0
"""Interval of the idle heartbeats that the NATS server sends while a pull request waits for messages."""

SILENCE_S_MAX = 7.0
"""Maximum seconds that a pending pull request may go without a message, status or heartbeat.

After that, the JetStream consumer counts as deleted.
"""

_NS = 1_000_000_000
_EXPIRES_NS_MIN = 1_000_000


class StreamGone(Exception):
    """The stream or its consumer no longer exists; the message says which."""


class Pulls:
    """Sends pull requests to one JetStream consumer, and receives the messages.

    An instance does not survive a reconnect, because the server may hold different data afterwards. Its methods raise
    `NatsUnavailable` once its connection is lost, and `StreamGone` once the consumer is lost.

    Attributes:
        has_more: whether the last pull ended because the next message exceeded the pull's byte limit.
    """

    def __init__(self, connection: NatsConnection, stream: str, on_message: Callable[[Raw], None]) -> None:
        """Prepare to pull messages from a JetStream consumer of `stream`.

        `on_message` is called with each received message, but only while `collect`, `wait` or `fetch` is running.
        """
        self._connection = connection
        self._stream = stream
        self._on_message = on_message
        self._client: Client | None = None
        self._inbox = self._reply = self._subject = ""
        self._config: dict[str, Any] = {}
        self._arrived: deque[Raw] = deque()
        self._changed = asyncio.Event()
        self._denial: Denial | None = None
        self._number = self._received = self._messages_left = self._bytes_left = 0
        self._last_received_s = 0.0
        self.has_more = False

    @property
    def is_open(self) -> bool:
        """Whether the last JetStream pull request is still pending, so that more messages may arrive for it."""
        return self._messages_left > 0

    async def subscribe(self) -> None:
        """Subscribe to a new inbox subject, on which the server delivers the pulled messages."""

        async def subscribe(client: Client) -> None:
            self._client = client
            self._inbox = client.new_inbox()
            client.on_denied.add(self._on_denied)
            await client.take(f"{self._inbox}.*", self._on_raw)

        self._denial = None
        self._messages_left = 0
        await self._connection.calling(subscribe)

    def use(self, info: dict[str, Any]) -> None:
        """Direct later pull requests to the JetStream consumer in `info`, the server's description of that consumer.

        The requests stay within the limits in the consumer's configuration.
        """
        self._config = info["config"]
        self._subject = f"{self._connection.api_prefix}.CONSUMER.MSG.NEXT.{self._stream}.{info['name']}"

    def close(self) -> None:
        """Unsubscribe from the delivery inbox and discard unprocessed messages."""
        client, self._client = self._client, None
        if client is not None:
            client.on_denied.discard(self._on_denied)
            client.release(f"{self._inbox}.*")
        self._arrived.clear()
        self._changed.set()

    def wake(self) -> None:
        """End a running `wait` early."""
        self._changed.set()

    def _on_raw(self, message: Raw) -> None:
        if not self._arrived:
            self._changed.set()
        self._arrived.append(message)

    def _on_denied(self, denial: Denial) -> None:
        if denial.subject in (self._subject, f"{self._inbox}.*"):
            self._denial = denial
            self._changed.set()

    def _live_client(self) -> Client:
        if self._denial is not None:
            raise NatsDenied(str(self._denial))
        if self._client is None:
            raise StreamGone(f"stream {self._stream}: the consumer was closed")
        if not self._connection.is_current(self._client):
            raise NatsUnavailable(self._connection.last_error or "the connection to NATS was interrupted")
        return self._client

    async def request(self, count: int, bytes_max: int, wait_s: float) -> None:
        """Send a pull request for up to `count` messages, open for `wait_s`. A `bytes_max` of 0 means no size limit."""
        client = self._live_client()
        pull: dict[str, Any] = {"batch": self._limited("max_batch", count)}
        if bytes_max:
            pull["max_bytes"] = self._limited("max_bytes", bytes_max)
        if wait_s > 0:
            pull["expires"] = self._limited("max_expires", max(int(wait_s * _NS), _EXPIRES_NS_MIN))
            if pull["expires"] > 2 * HEARTBEAT_S * _NS:
                pull["idle_heartbeat"] = int(HEARTBEAT_S * _NS)
        else:
            pull["no_wait"] = True
        self._number += 1
        self._reply = f"{self._inbox}.{self._number}"  # distinguishes this pull's status from an earlier one's
        self._messages_left = pull["batch"]
        self._bytes_left = pull.get("max_bytes", 0)
        self._received = 0
        self.has_more = False
        self._last_received_s = asyncio.get_running_loop().time()
        command = pub_cmd(self._subject, self._reply, json.dumps(pull).encode())
        await self._connection.calling(lambda _: client.write(command))

    def _limited(self, name: str, value: int) -> int:
        return min(value, self._config.get(name) or value)

    async def fetch(self, count: int, bytes_max: int) -> int:
        """Pull up to `count` messages and `bytes_max` bytes that the stream already holds, without waiting for new
        ones.

        Each message is passed to the `on_message` callback. Return the number of messages received.
        """
        await self.request(count, bytes_max, 0)
        while self.is_open:
            await self.wait(SILENCE_S_MAX)
        return self._received

    async def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` for messages from the pending JetStream pull request, and pass them to `on_message`.

        Return whether anything arrived in time.
        """
        clock = asyncio.get_running_loop().time
        if not self._arrived:
            self._live_client()
            self._changed.clear()
            try:
                async with asyncio.timeout(min(timeout_s, self._last_received_s + SILENCE_S_MAX - clock())):
                    await self._connection.calling(lambda _: self._changed.wait())
            except TimeoutError:
                if not self._arrived and clock() >= self._last_received_s + SILENCE_S_MAX:
                    raise StreamGone(f"stream {self._stream}: the consumer does not respond") from None
        has_arrived = bool(self._arrived)
        self.collect()
        return has_arrived

    def collect(self) -> None:
        """Pass the messages that have already arrived for a pull request to the `on_message` callback, without waiting.

        The server's status messages among them, such as heartbeats, are handled here instead.
        """
        self._live_client()
        if self._arrived:
            self._last_received_s = asyncio.get_running_loop().time()
        while self._arrived:
            message = self._arrived.popleft()
            if not message.reply:
                self._on_status(message)
                continue
            self._received += 1
            self._messages_left -= 1
            self._bytes_left -= message.size_bytes
            if self._bytes_left == 0:  # the server ends such a pull without a status
                self._messages_left = 0
            self._on_message(message)

    def _on_status(self, message: Raw) -> None:
        line = message.headers.partition(b"\r\n")[0].decode(errors="replace")
        status, _, reason = line.partition(" ")[2].partition(" ")
        cause = nats_cause(reason)
        is_too_large = status == "409" and cause is NatsCause.PULL_TOO_SMALL
        if is_too_large or status in ("404", "408") or cause is NatsCause.PULL_COMPLETE:
            if message.subject == self._reply:
                self._messages_left = 0
                self.has_more = is_too_large
        elif status == "503":
            raise StreamGone(f"stream {self._stream}: the stream or its consumer was deleted")
        elif status != "100":
            raise StreamGone(f"stream {self._stream}: {reason or f'status {status}'}")
