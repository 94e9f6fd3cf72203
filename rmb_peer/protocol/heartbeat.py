"""The keepalive state machine of a link: ping scheduling, confirmation by pong, and dead peer detection (rmb.1).

TCP preserves order, and a WebSocket endpoint replies to a ping when it reads it (RFC 6455, 5.5.2). A pong therefore
proves that the peer has read everything written before the ping, and only then may the sender discard it. A completed
write proves nothing, because writes to a dead connection succeed until the kernel buffer is full (spec rmb 10.7 f).
At most one ping is outstanding at a time.

A link is dead when a ping times out. The timeout does not run while a backlog of written bytes is draining, while a
large message is arriving, or while reading is paused locally.

Used by both gateway and relay. No I/O; times are monotonic seconds.
"""

import re
from dataclasses import dataclass, replace
from typing import Generic, TypeVar

CHECK_S = 5.0
"""Seconds between checks for traffic on the connection while a ping awaits its pong.

Sent or received bytes restart the ping timeout, which is much longer than this interval.
"""

IDLE_HEADER = "RMB-Idle"
"""Handshake header with which a client asks the relay to ping it only after this many seconds of silence."""

IDLE_S_MAX = 300
"""Maximum idle time before a ping, in seconds, that a client can request with `IDLE_HEADER`.

It limits how long a dead client keeps its session.
"""


Entry = TypeVar("Entry")


@dataclass(frozen=True, slots=True)
class KeepaliveSettings:
    """Keepalive settings: ping intervals and timeout.

    Attributes:
        idle_s: send a ping after receiving nothing for this long (spec rmb 5.7).
        dead_s: ping timeout, after which the connection is closed (spec rmb 5.7).
        gap_s: minimum interval between pings; one ping confirms all writes in between.
        calm_s: how long the ping that confirms sent messages may be delayed while few are unconfirmed. The delay
            never exceeds the connection's age, or a client with short connections would confirm nothing.
        few_entries, few_bytes: the number and size of unconfirmed messages above which `calm_s` does not apply.
    """

    idle_s: float = 20.0
    dead_s: float = 40.0
    gap_s: float = 0.1
    calm_s: float = 0.0
    few_entries: int = 1024
    few_bytes: int = 4 * 1024 * 1024

    def within(self, entries: int, size_bytes: int) -> "KeepaliveSettings":
        """Return a copy of these settings that limits how much may be unconfirmed before a ping is due.

        The ping that confirms sent messages is postponed only while there are few of them. The copy caps those limits:
        `few_entries` at `entries` messages, and `few_bytes` at `size_bytes`.
        """
        return replace(self, few_entries=min(self.few_entries, entries), few_bytes=min(self.few_bytes, size_bytes))

    def as_asked(self, header: str | None) -> "KeepaliveSettings":
        """Return these settings with `idle_s` raised to the value that a client requested, up to `IDLE_S_MAX`.

        `header` is the value of the client's `IDLE_HEADER`. A missing or invalid value changes nothing.
        """
        if header is None or not re.fullmatch("[0-9]{1,9}", header):
            return self
        return replace(self, idle_s=max(self.idle_s, min(int(header), IDLE_S_MAX)))


class LinkDead(Exception):
    """The peer did not respond to a ping within the timeout."""


class Heartbeat(Generic[Entry]):
    """The keepalive state of one connection: the outstanding ping, and the sent messages that await confirmation.

    A pong confirms that the peer has read all messages (entries) written before its ping.
    """

    def __init__(self, now: float, rhythm: KeepaliveSettings) -> None:
        self._rhythm = rhythm
        self._unconfirmed: list[Entry] = []
        self._covered = 0
        """The number of unconfirmed messages written before the outstanding ping, which its pong will confirm."""
        self._uncovered_bytes = 0
        self._delay_until: float | None = None
        """Monotonic time until which the next ping may be postponed; its pong will confirm that the peer has read the
        messages written since the previous ping.

        `None` if there are no such messages.
        """
        self._number = 0
        self._outstanding: bytes | None = None
        self._pinged_at = now - rhythm.gap_s
        self._opened_at = now
        self._heard_at = now
        self._progress_at = now
        self._checked_at = now
        self._drained = self._backlog_position = 0
        self._is_backlogged = False

    @property
    def unconfirmed(self) -> int:
        """The number of sent messages that the peer is not yet known to have read."""
        return len(self._unconfirmed)

    def take_unconfirmed(self) -> list[Entry]:
        """Remove and return the sent messages that the peer may not have read. Call after the connection has closed."""
        entries, self._unconfirmed, self._covered, self._outstanding = self._unconfirmed, [], 0, None
        return entries

    @property
    def waiting(self) -> bool:
        """Whether a ping is outstanding."""
        return self._outstanding is not None

    @property
    def heard_at(self) -> float:
        """The time at which the last complete frame was received."""
        return self._heard_at

    def unanswered_s(self, now: float) -> float:
        """Return how many seconds the connection has been silent while waiting for a pong; 0 if no ping is outstanding.

        Traffic in either direction ends the silence. Sent bytes and partly received frames are noticed only when
        `expire` is called.
        """
        return now - max(self._progress_at, self._heard_at) if self.waiting else 0.0

    def wrote(self, entry: Entry, size_bytes: int = 0) -> None:
        """Record a message written to the connection; it stays unconfirmed until a later ping gets its pong."""
        self._unconfirmed.append(entry)
        self._uncovered_bytes += size_bytes

    def hurry(self) -> None:
        """Schedule the next ping as early as the minimum interval allows, if sent messages await confirmation."""
        if self._unconfirmed:
            self._delay_until = 0.0

    def read(self, entry: Entry) -> list[Entry]:
        """Mark a sent message (`entry`) as read without waiting for a pong, for example because the peer responded to
        it.

        Returns:
            the messages that are now confirmed: this one and all that were written before it.
        """
        try:
            count = self._unconfirmed.index(entry) + 1
        except ValueError:
            return []
        confirmed = self._unconfirmed[:count]
        del self._unconfirmed[:count]
        self._covered = max(0, self._covered - count)
        if len(self._unconfirmed) == self._covered:
            self._delay_until = None
            self._uncovered_bytes = 0
        return confirmed

    def heard(self, now: float) -> None:
        """Record that a complete frame was received."""
        self._heard_at = now

    def backlog_at(self, now: float, position: int) -> None:
        """Restart the ping timeout if the peer's TCP has acknowledged more of a backlog (`tcp.backlog_position`)."""
        if position > self._backlog_position:
            self._backlog_position = position
            self._progress_at = now

    def pong(self, payload: bytes) -> list[Entry]:
        """Process a received pong, and return the sent messages that it confirms as read by the peer.

        Those are the messages sent before the matching ping. Return an empty list if the pong does not match the
        outstanding ping.
        """
        if self._outstanding is None or payload != self._outstanding:
            return []
        self._outstanding = None
        confirmed = self._unconfirmed[: self._covered]
        del self._unconfirmed[: self._covered]
        self._covered = 0
        return confirmed

    def ping(self, now: float) -> bytes:
        """Record that a ping is being sent, and return its payload.

        The pong will confirm that the peer has read all messages passed to `wrote` so far. The caller must therefore
        write the ping after those messages.
        """
        assert self._outstanding is None
        self._number += 1
        self._outstanding = self._number.to_bytes(8).lstrip(b"\0")
        self._covered = len(self._unconfirmed)
        self._delay_until = None
        self._uncovered_bytes = 0
        self._pinged_at = self._progress_at = self._checked_at = now
        return self._outstanding

    def expire(self, now: float, drained_bytes: int, arriving_at: float, *, is_backlogged: bool = True) -> bytes | None:
        """Advance the keepalive timers. Call at `deadline()` and after each write.

        Args:
            now: monotonic seconds.
            drained_bytes: total bytes that have left the local write buffer.
            arriving_at: when bytes of a partial frame were last received; `now` while reading is paused.
            is_backlogged: whether bytes wait in the local write buffer. Only bytes that had to wait show that the link
                is slow rather than dead; the kernel or a proxy takes a trickle of them in any case.

        Returns:
            the payload of a ping to send, or `None` if no ping is due.

        Raises:
            LinkDead: the outstanding ping timed out.
        """
        was_backlogged, self._is_backlogged = self._is_backlogged, is_backlogged
        if self._outstanding is None:
            self._drained = drained_bytes
            if self._unconfirmed and self._delay_until is None:
                self._delay_until = now + min(self._rhythm.calm_s, now - self._opened_at)
            confirm = bool(self._unconfirmed) and now >= self._confirm_at()
            return self.ping(now) if confirm or now >= self._heard_at + self._rhythm.idle_s else None
        self._checked_at = now
        if drained_bytes > self._drained:
            self._drained = drained_bytes
            self._progress_at = now if was_backlogged or is_backlogged else max(self._progress_at, self._heard_at)
        self._progress_at = max(self._progress_at, arriving_at)
        if now >= self._progress_at + self._rhythm.dead_s:
            raise LinkDead
        return None

    def deadline(self) -> float:
        """Return the monotonic time at which `expire` must next run, to send a ping or detect a ping timeout."""
        if self._outstanding is not None:
            return min(self._progress_at + self._rhythm.dead_s, self._checked_at + CHECK_S)
        idle_at = self._heard_at + self._rhythm.idle_s
        return min(idle_at, self._confirm_at()) if self._unconfirmed else idle_at

    def _confirm_at(self) -> float:
        """Return when to send the next ping in order to confirm delivery.

        Its pong shows that the peer has received the messages written so far.
        """
        gap_at = self._pinged_at + self._rhythm.gap_s
        rhythm = self._rhythm
        many = len(self._unconfirmed) > rhythm.few_entries or self._uncovered_bytes > rhythm.few_bytes
        return gap_at if many or self._delay_until is None else max(gap_at, self._delay_until)
