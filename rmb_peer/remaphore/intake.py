"""Verification and filtering of received remaphore messages.

Messages are checked as soon as they arrive. Otherwise a timestamp could become too old while the message waits for the
user's program to finish with an earlier message.
"""

import sys
import time
from collections.abc import Callable

from rmb_peer.remaphore.core import wire
from rmb_peer.remaphore.core.envelopes import Refused, open_message
from rmb_peer.remaphore.core.filters import Filter
from rmb_peer.remaphore.core.seen import Full, SeenSet, key_of
from rmb_peer.remaphore.core.settings import Settings
from rmb_peer.remaphore.core.wire import Message
from rmb_peer.remaphore.diagnostics import StderrWriter
from rmb_peer.remaphore.replay_cache import ReplayCache, file_of_user

CLOCK_DESTINATION = b"**.remaphore-clock"
"""The special destination pattern of the message with which `remaphore check` requests the peers' current time.

It matches no node name (spec remaphore 8), so no receiver runs its program for that message. Only receivers of this
Python implementation reply.
"""

Accept = Callable[[Message, bytes], None]


class Intake:
    """The checks that a received message must pass before it is handled.

    It must have a valid signature and timestamp, match the receiver's filter, and not have been handled before.
    """

    def __init__(
        self,
        settings: Settings,
        passing: Filter,
        notes: StderrWriter,
        accept: Accept,
        asked_for_time: Accept | None = None,
        *,
        accept_stored: Accept | None = None,
    ) -> None:
        """Set up the verification and filtering of received messages.

        Pass live messages to `arrived`, and stored (`--durable`) messages to `kept`.

        Args:
            settings: provides the known peers.
            passing: selects the messages that this receiver handles.
            notes: logs rejections.
            accept: called once with each accepted message. It may raise `Refused` to drop this copy of a live one.
            asked_for_time: called with clock requests from `remaphore check`; if `None`, they are ignored.
            accept_stored: called instead of `accept` if the stored copy of a message arrives first.
        """
        self._settings = settings
        self._passing = passing
        self._notes = notes
        self._accept = accept
        self._asked_for_time = asked_for_time
        self._accept_stored = accept_stored or accept
        self._seen = SeenSet()
        self._seen_stored = SeenSet(sys.maxsize)  # limited by the bucket and its retention
        self._earlier = ReplayCache(file_of_user, notes.log)
        self._subscribed_ns: int | None = None

    def subscribing(self) -> None:
        """Record when this process first subscribed to NATS; later calls change nothing.

        The time is used to detect replays. A message is rejected if another receiver process had already handled it by
        then.
        """
        self._subscribed_ns = self._subscribed_ns or time.time_ns()

    def arrived(self, encoded: bytes) -> None:
        """Verify a message from the NATS subscription; if it matches the receiver's filter, pass it on for processing.

        It is passed to the constructor's `accept` callback. The reason for a rejection is logged.
        """
        now_ns = time.time_ns()
        try:
            message = open_message(self._settings, encoded, now_ns)
            if message.verb == wire.REPLY_VERB:
                raise Refused("a reply is not a message")
            self._admit(message, encoded, message.time_ns + self._settings.allow_skew_ns, now_ns)
        except Refused as error:
            self._notes.log(f"Message error: {error}")

    def kept(self, encoded: bytes, stored_ns: int, retention_ns: int, server_behind_ns: int = 0) -> None:
        """Verify a message that its sender stored in NATS with `--durable`, and pass it to the `accept` callback.

        Duplicates are skipped silently.

        Args:
            encoded: the wire bytes.
            stored_ns: when the server stored them; the timestamp is checked against this.
            retention_ns: the maximum age of the message.
            server_behind_ns: the error of the server's clock. The timestamp may match with or without it.
        """
        now_ns = time.time_ns()
        try:
            try:
                message = open_message(self._settings, encoded, stored_ns)
            except Refused:
                message = open_message(self._settings, encoded, stored_ns + server_behind_ns)
            if message.verb == wire.REPLY_VERB:
                raise Refused("a reply is not a message")
            until_ns = message.time_ns + retention_ns + self._settings.allow_skew_ns
            if now_ns > until_ns or not self._passing.passes(message):
                return
            signed = message.signed_bytes()
            is_new = self._seen_stored.first_time(message.sender, signed, until_ns, now_ns)
            if is_new and key_of(message.sender, signed) not in self._seen:
                self._accept_stored(message, encoded)
        except Refused as error:
            self._notes.log(f"Message error (kept): {error}")

    def _admit(self, message: Message, encoded: bytes, until_ns: int, now_ns: int) -> None:
        for_clock = message.wants_reply and message.destination == CLOCK_DESTINATION
        if not (for_clock or self._passing.passes(message)):
            return
        signed = message.signed_bytes()
        key = key_of(message.sender, signed)
        if key in self._seen_stored:
            return
        try:
            is_new = self._seen.first_time(message.sender, signed, until_ns, now_ns)
        except Full as error:
            raise Refused(str(error)) from None
        if not (is_new and (for_clock or self._first_run(key, until_ns, now_ns))):
            raise Refused("replay")
        try:
            if accept := self._asked_for_time if for_clock else self._accept:
                accept(message, encoded)
        except Refused:
            self._seen.forget(key)
            raise

    def _first_run(self, key: bytes, until_ns: int, now_ns: int) -> bool:
        """Return true if the message `key` is new, false if an earlier remaphore process has handled it.

        A new message is recorded in the shared replay cache file. That record expires at `until_ns`.
        """
        began_ns = self._subscribed_ns or now_ns
        if now_ns <= began_ns + 2 * self._settings.allow_skew_ns and self._earlier.handled(key, began_ns, now_ns):
            return False  # after twice the skew, such messages are too old anyway
        self._earlier.note(key, until_ns, now_ns)
        return True
