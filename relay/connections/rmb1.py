"""The relay's side of the rmb.1 protocol: one envelope per binary WebSocket message, in both directions.

One task reads the connection: it routes envelopes and records pongs. Another sends the client's mailbox entries, in
order. On demand, one task sends relay-generated replies (for this connection only) and one sends delayed pongs.

An entry is deleted from the mailbox only when the client has provably read it: the client has responded to the message,
or to a later ping (see `heartbeat`). Some clients log an error for each ping, so pings are rare while few entries are
unacknowledged. Entries that are unacknowledged when the link breaks are redelivered. In the other direction, a client's
ping gets its pong once all earlier envelopes are stored. An rmb-peer gateway resends whatever no pong has acknowledged,
so it loses nothing when the relay is killed. Other clients only see slightly delayed pongs.
"""

import asyncio
import logging
from collections.abc import Coroutine, Sequence

from relay.connections.connection import WebSocketConnection
from relay.connections.ends import LOST, NO_ENVELOPE, End
from relay.connections.interfaces import LinkProtocol
from relay.connections.session import ClientSession, ConnectionContext
from relay.mailboxes.base import EntryId
from relay.routing.rmb1_intake import Rmb1Intake
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.held_pongs import PINGS_HELD_MAX, HeldPongs
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger

UNCONFIRMED_MAX = 4096
"""Maximum number of mailbox entries sent to a client and not yet acknowledged; sending pauses at this limit.

The limit is well below the capacity of a mailbox. It still allows 40,000 entries a second with one acknowledgement
every 100 ms.
"""

FLUSH_S_MAX = 1.0
"""Seconds that a graceful close waits for the pong with which the client acknowledges its last messages.

The value is an estimate.
"""

PING_EVERY_ENTRIES = 64
PING_EVERY_BYTES = 256 * 1024
"""Bytes of mailbox entries sent in a row after which the relay checks whether to ping the client.

The relay also checks after `PING_EVERY_ENTRIES` entries. Both values were chosen by estimate. The client's pong
acknowledges the messages sent so far, so a client that disconnects midway does not get them all again.
"""

REPLIES_MAX = 256
REPLIES_BYTES_MAX = 1024 * 1024
"""Total bytes of queued replies at which the relay pauses reading from a client.

These are the relay's own replies to that client, such as errors. Reading also pauses at `REPLIES_MAX` replies. Both
values are estimates.
"""

REPLIES_HELD_MAX = 16_384
"""Maximum number of relay-generated replies queued for a client; further ones are dropped.

This many take about 4 MB. Pausing reads from the client does not bound the queue: envelopes that were already read can
still fail in Redis and cause error replies.
"""

PONG_HELD_S_MAX = 30.0
"""Maximum time for which a pong is withheld while the envelopes received before its ping are not yet stored.

Clients drop a connection after 40 s without a pong (spec rmb 5.7). Only a registry outage delays an envelope for this
long.
"""

REFUSED_AS_NO_ENVELOPE = "no_envelope"
_RESPONSE_KINDS = ("response", "error")
_UID_TAG = Envelope.DESCRIPTOR.fields_by_name["uid"].number << 3 | 2
"""The protobuf tag byte of the envelope's `uid` field (length-delimited)."""

_LOG = get_logger("relay")


class Rmb1(LinkProtocol):
    """The relay's side of rmb.1 on one client connection: routes the client's envelopes and sends it its mailbox."""

    def __init__(self, connection: WebSocketConnection, session: ClientSession, common: ConnectionContext) -> None:
        self._connection = connection
        self._session = session
        self._mailboxes = common.mailboxes
        self._exchange = common.exchange
        self._intake = Rmb1Intake(session.owner, common.exchange, self._reply, connection.spawn, self._dealt_with)
        self._written_ids: dict[bytes, EntryId] = {}
        """Mailbox entry id of each envelope sent to the client and not yet acknowledged, by the envelope's uid.

        A response with that uid acknowledges the entry. If uids collide, the first entry is kept.
        """
        self._written_uids: dict[EntryId, bytes] = {}
        self._ponged = SingleWaiterEvent()
        self._replies: list[bytes] = []
        self._replies_bytes = 0
        self._replies_in = SingleWaiterEvent()
        self._replies_out = SingleWaiterEvent()
        self._replying = False
        self._pongs = HeldPongs()
        self._pong_soon = SingleWaiterEvent()
        self._ponging = False
        self._holds: list[asyncio.TimerHandle] = []
        """Timers that send a delayed pong after `PONG_HELD_S_MAX`, even if earlier envelopes are still not stored.

        At most `PINGS_HELD_MAX` are kept, in case a client floods the relay with pings.
        """

    @property
    def unconfirmed(self) -> int:
        """The number of mailbox messages sent to the client that it has not acknowledged yet."""
        return self._connection.heartbeat.unconfirmed

    def begin(self) -> Sequence[Coroutine[None, None, None]]:
        """Return the coroutine that writes mailbox entries to the client."""
        return [self._write()]

    def left(self) -> None:
        """Clean up after the client has disconnected: cancel the timers of pongs that were still to be sent.

        Unacknowledged messages stay in the client's mailbox.
        """
        while self._holds:
            self._holds.pop(0).cancel()

    # --- reading ------------------------------------------------------------------------------------------------------

    @property
    def has_room(self) -> bool:
        """Whether the client's next frame can be read without waiting.

        This requires that routing keeps up with the client's envelopes. The queue of the relay's own replies to the
        client must also be below its count and size limits.
        """
        return (
            self._intake.backpressure.reads_on()
            and self._replies_bytes < REPLIES_BYTES_MAX
            and len(self._replies) < REPLIES_MAX
        )

    async def room(self) -> None:
        """Wait until the client's next frame can be read.

        Routing must have caught up with the client's earlier envelopes. The queue of the relay's own replies to the
        client must also be below its count and size limits.
        """
        self._connection.reading_paused = True
        await self._intake.backpressure.room()
        self._connection.reading_paused = False
        await self._wait_for_reply_capacity()  # caused by the client, so the ping timeout keeps running

    def frame(self, data: bytes) -> End | None:
        """Route the envelope in a frame, or return an `End` (a reason to disconnect) if it is malformed.

        If the envelope is a response, it also acknowledges the matching request in the client's mailbox.
        """
        try:
            envelope = self._intake.frame(data)
        except InvalidPayloadData:
            self._exchange.metrics.refusals[REFUSED_AS_NO_ENVELOPE] += 1
            return NO_ENVELOPE
        if self._written_ids and envelope.WhichOneof("message") in _RESPONSE_KINDS:
            entry_id = self._written_ids.get(envelope.uid.encode())
            self._confirm([] if entry_id is None else self._connection.heartbeat.read(entry_id))
        return None

    async def late_frame(self, data: bytes) -> None:
        """Route an envelope that arrived during the WebSocket closing handshake, as on an open connection."""
        await self._intake.backpressure.room()
        self.frame(data)

    async def on_ping(self, payload: bytes) -> None:
        """Respond to a client's WebSocket ping with a pong, once all envelopes received before the ping are stored.

        Also schedule the relay's own next ping sooner. The client's answer to that ping acknowledges delivered
        messages. A client that sends pings can be expected to tolerate receiving pings.
        """
        self._connection.heartbeat.hurry()
        self._connection.arm()
        before = self._intake.frames
        self._pongs.pinged(before, payload)
        if self._pongs.answerable():
            await self._send_pongs()
            return
        if len(self._holds) == PINGS_HELD_MAX:
            self._holds.pop(0).cancel()
        self._holds.append(asyncio.get_running_loop().call_later(PONG_HELD_S_MAX, self._release_pongs, before))

    def _dealt_with(self, number: int) -> None:
        self._pongs.dealt_with(number)
        if self._pongs.answerable():
            self._schedule_pongs()

    def _release_pongs(self, messages: int) -> None:
        self._pongs.hold_no_longer(messages)
        if self._pongs.answerable():
            self._schedule_pongs()

    def _schedule_pongs(self) -> None:
        self._pong_soon.set()
        if not self._ponging and not self._connection.ending:
            self._ponging = True  # started lazily: tasks dominate the memory cost of a session
            self._connection.help(self._write_pongs())

    def on_pong(self, payload: bytes) -> None:
        """Delete the mailbox entries sent before the ping that this pong answers, since the client has read them."""
        self._confirm(self._connection.heartbeat.pong(payload))

    def _confirm(self, confirmed: list[EntryId]) -> None:
        if confirmed:
            for entry_id in confirmed:
                uid = self._written_uids.pop(entry_id)
                if self._written_ids.get(uid) == entry_id:
                    del self._written_ids[uid]
            metrics = self._exchange.metrics
            now_ms = int(self._exchange.now_s() * 1000)
            metrics.confirmations += len(confirmed)
            for entry_id in confirmed:
                metrics.confirmed.add(now_ms - entry_id[0])
            deleted = self._mailboxes.delete(self._session.owner, confirmed)
            deleted.add_done_callback(lambda _: self._session.feed.forget(confirmed))
        self._ponged.set()
        self._connection.answered()

    # --- writing ------------------------------------------------------------------------------------------------------

    async def _write(self) -> None:
        written = self._exchange.metrics.written
        now_s = self._exchange.now_s
        while True:
            while self._connection.heartbeat.unconfirmed >= UNCONFIRMED_MAX:
                self._ponged.clear()
                await self._ponged.wait()
            entries = await self._session.feed.take()
            run_entries = run_bytes = 0
            for entry in entries:
                if not await self._send(entry.data, more=True):
                    return
                self._connection.heartbeat.wrote(entry.id, len(entry.data))
                uid = self._written_uids[entry.id] = _uid_of(entry.data)
                if uid:
                    self._written_ids.setdefault(uid, entry.id)
                written.add(int(now_s() * 1000) - entry.id[0])
                if _LOG.isEnabledFor(logging.DEBUG):
                    stream_id = f"{entry.id[0]}-{entry.id[1]}"
                    event(_LOG, logging.DEBUG, "written", id=stream_id, destination=self._session.name)
                run_entries += 1
                run_bytes += len(entry.data)
                if run_entries >= PING_EVERY_ENTRIES or run_bytes >= PING_EVERY_BYTES:
                    run_entries = run_bytes = 0
                    await self._ping_if_due()
            await self._ping_if_due()

    async def _send(self, data: bytes, *, more: bool) -> bool:
        """Write an envelope; return false if the connection is lost. See `ClientSocket.send` for `more`."""
        try:
            await self._connection.socket.send(data, more=more)
        except ConnectionError:
            self._connection.end(LOST)
            return False
        self._exchange.metrics.message_tx += 1
        self._exchange.metrics.message_tx_bytes += len(data)
        return True

    def _reply(self, data: bytes) -> None:
        """Queue a reply that the relay generated, such as an error, for sending on this connection.

        The reply bypasses the client's mailbox, and is dropped if the queue is full.
        """
        if self._connection.ending or len(self._replies) >= REPLIES_HELD_MAX:
            self._exchange.metrics.replies_dropped += 1
            return
        self._replies.append(data)
        self._replies_bytes += len(data)
        self._replies_in.set()
        if not self._replying:
            self._replying = True
            self._connection.help(self._write_replies())

    async def _write_replies(self) -> None:
        while True:
            while self._replies:
                data = self._replies.pop(0)
                if not await self._send(data, more=bool(self._replies)):
                    return
                self._replies_bytes -= len(data)
                self._replies_out.set()
            self._replies_in.clear()
            await self._replies_in.wait()

    async def _write_pongs(self) -> None:
        while True:
            self._pong_soon.clear()
            await self._send_pongs()
            await self._pong_soon.wait()

    async def _send_pongs(self) -> None:
        for payload in self._pongs.take_answerable():
            await self._connection.pong(payload)

    async def _wait_for_reply_capacity(self) -> None:
        while len(self._replies) >= REPLIES_MAX or self._replies_bytes >= REPLIES_BYTES_MAX:
            self._replies_out.clear()
            await self._replies_out.wait()

    async def _ping_if_due(self) -> None:
        if not self._connection.heartbeat.waiting and (payload := self._connection.due_ping()) is not None:
            await self._connection.ping(payload)
        else:
            self._connection.socket.flush()
        self._connection.arm()

    # --- closing ------------------------------------------------------------------------------------------------------

    async def wind_up(self, end: End, reader: "asyncio.Task[None]", helpers: "list[asyncio.Task[None]]") -> None:
        """Prepare to close the connection by ending the tasks that write to it (`helpers`).

        If `end.flush` is set, wait briefly for the pong with which the client acknowledges the messages sent to it.
        """
        await end_tasks(helpers)
        if end.flush:
            await self._flush(reader)

    async def _flush(self, reader: "asyncio.Task[None]") -> None:
        """Ping the client, and wait briefly until its pongs have acknowledged all mailbox messages sent to it.

        `reader`, the task that receives those pongs, must be running.
        """
        reader.add_done_callback(lambda _: self._ponged.set())
        try:
            async with asyncio.timeout(FLUSH_S_MAX):
                while self._connection.heartbeat.unconfirmed and not reader.done():
                    self._ponged.clear()
                    if not self._connection.heartbeat.waiting:
                        await self._connection.ping(self._connection.heartbeat.ping(asyncio.get_running_loop().time()))
                    await self._ponged.wait()
        except TimeoutError:
            event(_LOG, logging.DEBUG, "no last pong", session=self._session.name)


def _uid_of(data: bytes) -> bytes:
    """Return the uid of a serialised envelope if it is the first field and under 128 bytes, otherwise `b""`."""
    return data[2 : 2 + data[1]] if len(data) > 1 and data[0] == _UID_TAG and data[1] < 128 else b""
