"""The gateway's part in connections: authorizes their frames, and passes them between relays and local programs."""

import hmac
import os
import time
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Protocol

from rmb_peer.connections.channels import TOKEN_BYTES
from rmb_peer.connections.core.frames import (
    FRAME_BYTES_MAX,
    HEAD_BYTES,
    End,
    Key,
    Kind,
    Side,
    has_parts,
    is_reset,
    key_of,
    message_head,
    parse_message,
    reset_frame,
)
from rmb_peer.connections.core.limits import KEEPALIVE_S, SILENCE_S
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.monitoring import prometheus
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import MessageTooLarge, NotAllowed, RmbError
from rmb_peer.protocol.names import STREAM_UID_PREFIX
from rmb_peer.runtime.concurrency.sweeper import Sweeper
from rmb_peer.runtime.lru import Lru
from rmb_peer.streaming.core.limits import UID_CHARS_MAX
from rmb_peer.streaming.wire import Wire

UNSENT_MAX = 8192
UNSENT_BYTES_MAX = 48 * 2**20
"""Limits on the frames that no relay has accepted yet. Further ones are dropped and counted."""

REGISTER_S = 10.0
UNKNOWN_MAX = 16_384
"""Seconds for which an unknown connection is not reset, and how many of those are remembered.

Its program may yet register it: the gateway has restarted, or the frame was faster than a Redis list.
"""

COMPLETED_MAX = 16_384
"""Number of the latest ended connections whose final acknowledgement or reset is repeated if the other end asks."""

COMPLETED_S = 3 * SILENCE_S
"""Seconds for which that frame is kept. The other end stops asking after `SILENCE_S`."""

_DENIED = NotAllowed.code, "the caller is no longer allowed to call this command"
_UNKNOWN = 502, "the other site no longer has this connection: its program has stopped, or has reset it"
_GIVEN_UP = 499, "the caller has stopped waiting for the connection"
_STOPPED = 502, "the program at the other site has stopped"
_SIDES = {bytes([side]): side for side in Side}

Send = Callable[[bytes, bytes | memoryview], None]


class Openings(Protocol):
    """The gateway's handling of the openings in one direction."""

    def from_program(self, program: Hashable, send: Send, kind: Kind, end: End, body: memoryview) -> None:
        """Handle a message that is no frame, or ignore it."""
        ...

    def program_ended(self, program: Hashable) -> None:
        """End what waits for a program that can no longer be reached."""
        ...


@dataclass(slots=True)
class _Entry:
    end: End
    program: Hashable
    send: Send
    seen_s: float


class Switch:
    """The table of local ends. It holds no bytes of a connection, and programs fill it again after a restart.

    Attributes:
        counts: events, by the label that they have in the metrics.
        token: lets a program send and get openings. A socket outlives a login, so applications do not get it.
    """

    def __init__(self, endpoint: Endpoint, openings: Sequence[Openings]) -> None:
        self.token = os.urandom(TOKEN_BYTES)
        self._trusted: set[Hashable] = set()
        self._openings = openings
        self._wire = Wire(endpoint)
        self.counts = self._wire.counts
        self._own_twin = endpoint.who.twin_id
        self._outsiders = endpoint.gate.outsiders
        self._gate = endpoint.gate
        self._entries: dict[Key, _Entry] = {}
        self._unsent = InFlightLimit(UNSENT_MAX, UNSENT_BYTES_MAX, endpoint.gate.guests.share)
        self._unknown_since_s: Lru[Key, float] = Lru(UNKNOWN_MAX)
        self._given_up: Lru[Key, bool] = Lru(UNKNOWN_MAX)
        """The offers that programs have withdrawn before a response. The service may have accepted them."""
        self._last_frames: Lru[tuple[Key, int], tuple[bytes, float]] = Lru(COMPLETED_MAX)
        self._sweeper = Sweeper(self._sweep)
        endpoint.gate.watch(self._review_twin, self.review)

    def review(self) -> None:
        """Reset the connections that are no longer allowed, and forget those whose program has fallen silent."""
        oldest_s = time.monotonic() - SILENCE_S - KEEPALIVE_S
        for entry in list(self._entries.values()):
            if entry.seen_s < oldest_s:
                self._reset(entry, *_STOPPED)
            else:
                self._admits(entry, entry.end.twin)

    def _review_twin(self, twin: int) -> None:
        for entry in [entry for entry in self._entries.values() if twin in (entry.end.twin, self._own_twin)]:
            self._admits(entry, entry.end.twin)

    def stop(self) -> None:
        """Forget all ends without resetting them. Openings fail."""
        self._entries.clear()
        for program in list(self._trusted):
            self.program_ended(program)

    def is_trusted(self, program: Hashable) -> bool:
        """Return whether a program has sent `token`."""
        return program in self._trusted

    def programs(self) -> list[Hashable]:
        """Return the program of each local end."""
        return [entry.program for entry in self._entries.values()]

    def program_ended(self, program: Hashable) -> None:
        """Reset the connections of a program whose socket has closed."""
        self._trusted.discard(program)
        for openings in self._openings:
            openings.program_ended(program)
        for entry in [entry for entry in self._entries.values() if entry.program == program]:
            self._reset(entry, *_STOPPED)

    def from_program(self, program: Hashable, send: Send, message: memoryview) -> None:
        """Handle a local program's message; `send` reaches that program. Raise `ValueError` if it is malformed."""
        kind, end, frame = parse_message(message)
        if kind is not Kind.FRAME:
            self._control(program, send, kind, end, frame)
            return
        self._unknown_since_s.drop(end.key)
        entry = self._entries[end.key] = _Entry(end, program, send, time.monotonic())
        if end.twin and self._admits(entry, end.twin):
            self._outsiders.await_from(end.twin, SILENCE_S)
            if is_reset(frame):
                self._keep_last(end, bytes(frame))
            if frame:
                self._send(end, frame)

    def _control(self, program: Hashable, send: Send, kind: Kind, end: End, body: memoryview) -> None:
        if kind is Kind.TRUST and hmac.compare_digest(body, self.token):
            self._trusted.add(program)
        elif kind in (Kind.TRUST, Kind.ACCEPTS, Kind.OPEN) and program not in self._trusted:
            raise ValueError("openings need the token")
        elif kind in (Kind.FORGET, Kind.RESET):
            self._entries.pop(end.key, None)
            if not end.twin:
                self._given_up.put(end.key, True)
            if body:
                self._keep_last(end, bytes(body))
                self._outsiders.await_from(end.twin, SILENCE_S)
        for openings in self._openings:
            openings.from_program(program, send, kind, end, body)

    def takes(self, arrival: Arrival) -> bool:
        """Handle and settle a response whose uid starts with `STREAM_UID_PREFIX`, if it is a connection's frame."""
        payload = arrival.payload
        source = arrival.source
        if (sender := _SIDES.get(payload[:1])) is None:
            return False
        arrival.settle()
        uid = arrival.envelope.uid.removeprefix(STREAM_UID_PREFIX)
        id_ = payload[1:HEAD_BYTES]
        frame = memoryview(payload)[HEAD_BYTES:]
        if not 0 < len(frame) <= FRAME_BYTES_MAX or len(uid) > UID_CHARS_MAX or source.session is not None:
            self.counts["frame unusable"] += 1
            return True
        end = End(sender.other, id_, source.twin)
        entry = self._entries.get(key_of(sender.other, id_, source.twin))
        if entry is not None and entry.end.twin in (0, source.twin):
            if sender is Side.CALLER and uid != entry.end.uid and not is_reset(frame):  # the uid may be a challenge
                self.counts["frame of no connection"] += 1
            elif self._admits(entry, entry.end.twin):
                entry.send(message_head(Kind.FRAME, end), frame)
                self.counts["frame received"] += 1
            return True
        self.counts["frame of no connection"] += 1
        if is_reset(frame) or self._outsiders.is_unwanted(source.twin):
            return True
        if (last := self._last_frames.get((end.key, end.twin))) is None:
            self._reset_if_gone(end._replace(uid=uid))
        elif is_reset(last[0]) or has_parts(frame):  # otherwise two gateways could answer each other for ever
            self._send(end._replace(uid=uid), last[0])
        return True

    def _keep_last(self, end: End, frame: bytes) -> None:
        self._last_frames.put((end.key, end.twin), (frame, time.monotonic()))
        self._sweeper.touch()

    def _sweep(self) -> bool:
        oldest_s = time.monotonic() - COMPLETED_S
        self._last_frames.drop_where(lambda last: last[1] < oldest_s)
        return bool(self._last_frames)

    def _reset_if_gone(self, end: End) -> None:
        now_s = time.monotonic()
        if self._given_up.get(end.key):
            self._given_up.drop(end.key)
            self._send(end, reset_frame(*_GIVEN_UP))
        elif (since_s := self._unknown_since_s.get(end.key)) is None:
            self._unknown_since_s.put(end.key, now_s)
        elif now_s - since_s >= REGISTER_S:
            self._unknown_since_s.drop(end.key)
            self._send(end, reset_frame(*_UNKNOWN))

    def _admits(self, entry: _Entry, twin: int) -> bool:
        """Return whether a connection may continue, and reset it if not."""
        gate = self._gate
        error = gate.why_unreachable(twin) or gate.why_unreachable(self._own_twin) if twin else None
        if error is None and entry.end.side is Side.SERVICE and not gate.policy.may_continue(twin, entry.end.command):
            error = _DENIED
        if error is not None:
            self.counts["denied"] += 1
            self._reset(entry, *error)
        return error is None

    def _reset(self, entry: _Entry, code: int, text: str) -> None:
        frame = reset_frame(code, text)
        self._entries.pop(entry.end.key, None)
        entry.send(message_head(Kind.RESET, entry.end), frame)
        if entry.end.twin:
            self._keep_last(entry.end, frame)
            self._send(entry.end, frame)

    def _send(self, end: End, frame: bytes | memoryview) -> None:
        payload = b"".join((bytes([end.side]), end.id, frame))
        was_reset = is_reset(frame)
        size_bytes = len(payload)

        def done(error: RmbError | None) -> None:
            self._unsent.leave(size_bytes, sender=end.twin)
            is_final = error is not None and error.code == MessageTooLarge.code and not was_reset
            if is_final and (entry := self._entries.get(end.key)) is not None:
                self._reset(entry, MessageTooLarge.code, f"connections need messages of 256 KiB: {error}")

        if self._unsent.enter(size_bytes, sender=end.twin):
            self.counts["frame sent"] += 1
            self._wire.send(Address(end.twin), end.uid, payload, done, live=True)
        else:
            self.counts["frame not sent"] += 1

    def metrics(self) -> list[str]:
        """Return the metrics of connections as Prometheus text lines."""
        sides: list[prometheus.Sample] = [
            ({"side": side.name.lower()}, sum(key[0] is side for key in self._entries)) for side in Side
        ]
        events: list[prometheus.Sample] = [({"event": name}, n) for name, n in sorted(self.counts.items())]
        return [
            *prometheus.family("rmb_gateway_connections", "gauge", "Open connections of local programs.", sides),
            *prometheus.family("rmb_gateway_connection_events_total", "counter", "Events of connections.", events),
        ]
