"""Delayed pongs as acknowledgements: a pong is sent only after all messages before its ping have been processed.

rmb-relay and rmb-peer discard a sent message once a later ping gets its pong (`heartbeat`). An immediate pong, which
WebSocket libraries send by default, means only "read from the socket", so a crash could lose those messages. A pong
that waits until they are in Redis lists or mailboxes means "stored". Other implementations tolerate late pongs.

No I/O: the driver reports messages and pings in arrival order, and sends the pongs.
"""

PINGS_HELD_MAX = 16
"""Maximum number of received WebSocket pings that may wait for a delayed pong.

When another ping arrives, the oldest is dropped without a pong (RFC 6455, 5.5.3). rmb-peer itself sends a ping only
after its previous ping was answered.
"""


class HeldPongs:
    """The unanswered WebSocket pings of one connection.

    Each pong is delayed until all messages received before its ping are processed, so that it acknowledges them.
    Messages are numbered from 1.
    """

    def __init__(self) -> None:
        self._done_up_to = 0
        self._done_beyond: set[int] = set()
        self._held_up_to = 0
        self._pings: list[tuple[int, bytes]] = []

    def pinged(self, messages_before: int, payload: bytes) -> None:
        """Record a received WebSocket ping, to be answered later.

        `messages_before` is the number of messages that arrived before the ping. The pong waits until they are
        processed.
        """
        if len(self._pings) == PINGS_HELD_MAX:
            del self._pings[0]
        self._pings.append((messages_before, payload))

    def dealt_with(self, number: int) -> None:
        """Mark a message as processed (delivered or dropped). Call once per message, in any order."""
        self._done_beyond.add(number)
        while self._done_up_to + 1 in self._done_beyond:
            self._done_up_to += 1
            self._done_beyond.remove(self._done_up_to)

    def hold_no_longer(self, messages_before: int) -> None:
        """Stop delaying the pongs for pings that were received after at most `messages_before` messages.

        Those pings may be answered now, even if the messages before them are not yet processed.
        """
        self._held_up_to = max(self._held_up_to, messages_before)

    def answerable(self) -> bool:
        """Return whether the oldest unanswered ping may now get its pong.

        The pong waits until all messages received before the ping are processed, or until `hold_no_longer` ends the
        delay.
        """
        return bool(self._pings) and self._pings[0][0] <= max(self._done_up_to, self._held_up_to)

    def take_answerable(self) -> list[bytes]:
        """Remove and return the payloads of the delayed pongs that no longer wait for earlier messages to be processed,
        oldest first.
        """
        payloads = []
        while self.answerable():
            payloads.append(self._pings.pop(0)[1])
        return payloads
