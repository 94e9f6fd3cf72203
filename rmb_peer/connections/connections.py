"""The connections of one program: opens them as a caller, accepts them as a service, and routes their frames."""

import asyncio
import os
import time
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Self
from weakref import WeakValueDictionary

from rmb_peer.connections.connection import Connection, Peer, Reset
from rmb_peer.connections.core import frames
from rmb_peer.connections.core.budget import PeerBudget, RecentPaths, Usage
from rmb_peer.connections.core.frames import End, Key, Kind, Side
from rmb_peer.connections.gateway_link import GatewayLink
from rmb_peer.monitoring import prometheus
from rmb_peer.protocol.envelope import FAIL_FAST
from rmb_peer.runtime.tasks import end_tasks
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import BAD_REQUEST, ServiceError
from rmb_peer.sdk.handling import Request
from rmb_peer.sdk.payloads import Payload
from rmb_peer.streaming.core.limits import UID_CHARS_MAX

NOT_SUPPORTED = 501
_NO_GATEWAY = "gateway does not carry connections: it is not running, or is older than 0.4.0. Start or upgrade it"
_PROGRAMS = {"tcp": "forward", "http": "proxy"}
_EARLY_BYTES_MAX = 2 * frames.FRAME_BYTES_MAX
_COMPLETED_MAX = 1024
"""Number of the latest complete connections that a new gateway is told of."""


@dataclass(slots=True)
class Opening:
    """A caller's end before the response. The service's first frames are faster than that, and wait here."""

    end: End
    early: list[tuple[int, bytes]] = field(default_factory=list)
    early_bytes: int = 0


class Connections:
    """Use it with `async with`.

    Attributes:
        counts: the events and bytes of all connections.
    """

    def __init__(self, redis_url: str) -> None:
        self.counts: Counter[str] = Counter()
        self._link = GatewayLink(redis_url, self._on_message, self._register_all, self.counts)
        self._open: dict[Key, Connection] = {}
        self._opening: dict[Key, Opening] = {}
        self._peers: dict[int, Peer] = {}
        self._usage = Usage()
        self._paths = RecentPaths()
        self._shares: WeakValueDictionary[int, Usage] = WeakValueDictionary()
        self._last_messages: deque[tuple[bytes, bytes]] = deque(maxlen=_COMPLETED_MAX)

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._link.run())
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.sleep(0)  # lets the socket write the last frames
        await end_tasks([self._task])

    @property
    def is_linked(self) -> bool:
        """Whether a gateway that carries connections is reached at this moment."""
        return self._link.is_linked

    def reset_all(self, code: int, text: str) -> None:
        """Reset every open connection."""
        for connection in list(self._open.values()):
            connection.close(code, text)

    async def open(self, client: Client, site: int | str, command: str, protocol: str, timeout_s: float) -> Connection:
        """Connect to the service of a command.

        Raises:
            CallError, StoreUnavailable: the request failed, as in `Client.call`.
            Reset: the own gateway or the service does not support connections.
        """
        if not await self._link.is_available():
            raise Reset(NOT_SUPPORTED, f"this site's {_NO_GATEWAY}, or correct --redis")
        with self.offer() as opening:
            payload = Payload(frames.encode_opening(opening.end.id, protocol), frames.SCHEMA)
            response = await client.call(site, command, payload, timeout_s=timeout_s, tag=FAIL_FAST)
            try:
                uid = frames.decode_acceptance(response.payload if response.schema == frames.SCHEMA else b"")
            except ValueError:
                text = (
                    f"{command} has responded, but accepts no connections: offer it with `rmb-peer serve --{protocol}`"
                )
                raise Reset(NOT_SUPPORTED, text) from None
            return self.establish(opening, response.twin, uid, command)

    @contextmanager
    def offer(self) -> Iterator[Opening]:
        """Register a caller's end, whose id a request can name. It is forgotten unless the block calls `establish`."""
        end = End(Side.CALLER, os.urandom(frames.ID_BYTES))
        opening = self._opening[end.key] = Opening(end)
        self._link.send(frames.message_head(Kind.FRAME, end), b"")
        try:
            yield opening
        finally:
            if self._opening.pop(end.key, None) is not None:
                self._link.send(frames.message_head(Kind.FORGET, end), b"")

    def establish(self, opening: Opening, twin: int, uid: str, command: str) -> Connection:
        """Return the connection for an offer that `twin` has accepted."""
        del self._opening[opening.end.key]
        connection = self._add(End(Side.CALLER, opening.end.id, twin, uid, command))
        for sender, frame in opening.early:
            if sender == twin:
                connection.on_frame(frame)
        opening.early.clear()
        return connection

    def offered(self, request: Request, id_hex: str) -> End | None:
        """Return the end for an id that a request offers, if it is usable. It can be passed to `accept`."""
        with suppress(ValueError):
            id_ = bytes.fromhex(id_hex)
            is_plain = ":" not in request.source and len(request.uid) <= UID_CHARS_MAX and not request.one_way
            if is_plain and len(id_) == frames.ID_BYTES:
                return End(Side.SERVICE, id_, request.twin, request.uid, request.command)
        return None

    async def check(self, request: Request, protocol: str, *, also: str | None = None) -> End:
        """Return the end that a request asks for. Pass it to `accept` once the service is ready.

        `also` is another name of the protocol.

        Raises:
            ServiceError: the request opens no connection of this protocol, or the gateway cannot carry one.
        """
        try:
            id_, wanted = frames.decode_opening(request.payload if request.schema == frames.SCHEMA else b"")
        except ValueError:
            id_, wanted = b"", ""
        if wanted not in (protocol, also) or (end := self.offered(request, id_.hex())) is None:
            text = f"this command offers {protocol.upper()}: use `rmb-peer {_PROGRAMS[protocol]}`"
            raise ServiceError(BAD_REQUEST, text)
        if not await self._link.is_available():
            raise ServiceError(NOT_SUPPORTED, f"the serving site's {_NO_GATEWAY}")
        return end

    def accept(self, end: End, share: int | None = None) -> tuple[Connection, Payload]:
        """Return the new connection, and the response to its request.

        Raises:
            ServiceError: the caller has a connection with this id already.
        """
        if end.key in self._open:
            raise ServiceError(BAD_REQUEST, "the id of the connection is in use")
        return self._add(end, share), Payload(frames.encode_acceptance(end.uid), frames.SCHEMA)

    def metrics(self) -> list[str]:
        """Return the program's metrics of connections as Prometheus text lines."""
        sizes: list[prometheus.Sample] = [({"way": way}, self.counts[f"{way} bytes"]) for way in ("sent", "received")]
        events: list[prometheus.Sample] = [
            ({"event": name}, count) for name, count in sorted(self.counts.items()) if not name.endswith(" bytes")
        ]
        return [
            *prometheus.family("rmb_connections", "gauge", "Open connections.", [({}, len(self._open))]),
            *prometheus.family("rmb_connection_bytes_total", "counter", "Bytes of connections.", sizes),
            *prometheus.family("rmb_connection_events_total", "counter", "Events of connections.", events),
        ]

    def _add(self, end: End, share: int | None = None) -> Connection:
        if (peer := self._peers.get(end.twin)) is None:
            shared = self._shares.setdefault(share or end.twin, Usage())
            path = self._paths.get(end.twin, time.monotonic())
            peer = self._peers[end.twin] = Peer(PeerBudget(self._usage, shared, path))
        peer.connections += 1
        self._open[end.key] = Connection(end, peer, self._link.send, self.counts, partial(self._remove, end, peer))
        return self._open[end.key]

    def _remove(self, end: End, peer: Peer) -> None:
        if (message := self._open.pop(end.key).last_message) is not None:
            self._last_messages.append(message)
        peer.connections -= 1
        if not peer.connections:
            self._peers.pop(end.twin).budget.close()
            self._paths.keep(end.twin, peer.budget.path, time.monotonic())

    def _register_all(self) -> None:
        for opening in self._opening.values():
            self._link.send(frames.message_head(Kind.FRAME, opening.end), b"")
        for connection in self._open.values():
            connection.register()
        for message in self._last_messages:
            self._link.send(*message)

    def _on_message(self, message: memoryview) -> None:
        kind, end, frame = frames.parse_message(message)
        if (connection := self._open.get(end.key)) is not None:
            if kind is Kind.RESET or end.twin == connection.end.twin:
                connection.on_frame(frame)
        elif (opening := self._opening.get(end.key)) is not None and opening.early_bytes < _EARLY_BYTES_MAX:
            opening.early.append((end.twin, bytes(frame)))
            opening.early_bytes += max(len(frame), 1024)
