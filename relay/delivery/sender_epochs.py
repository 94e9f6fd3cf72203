"""A logical clock that keeps a sender's envelopes in order when it reconnects to a different relay process.

A sender may just have been connected to another process, which acknowledged an envelope as stored. This process may not
know of that entry yet, so delivering the sender's next envelope directly from memory would overtake it. Therefore each
new sender gets the next value of a counter (its *epoch*), unless no other process can have stored anything. Its
envelopes skip a receiver's mailbox only if that mailbox was read to the end after the value was issued.
"""

UNKNOWN = 2**62
"""Placeholder for the number that a sender gets on connecting (see `SenderEpochs`), used until its session is
registered in Redis.

An envelope may skip the receiver's mailbox only if the mailbox was read after its sender's number was issued. This
value is higher than any real number, so the sender's envelopes always go through the mailbox.
"""


class SenderEpochs:
    """Counter that numbers senders as they connect. The numbers are called epochs, but are unrelated to encryption.

    A sender's envelopes may bypass a mailbox only if it was read to the end after the sender got its number. This stops
    them from overtaking envelopes that the sender stored through another relay process.

    Attributes:
        now: the latest epoch; recorded whenever a mailbox read starts.
        floor: the epoch for senders while this is the only process; no other process has written since.
    """

    __slots__ = ("floor", "now")

    def __init__(self) -> None:
        self.now = 0
        self.floor = 0

    def next(self) -> int:
        """Increment the logical clock and return its value, which marks the moment at which a sender connected.

        It is used for a sender that may have been connected to another relay process before.
        """
        self.now += 1
        return self.now

    def became_alone(self) -> None:
        """Record that all other relay processes have stopped: increment the counter, and store it as `floor`, the
        number that senders get when they connect from now on.

        Each mailbox must then be read again before these senders' envelopes may skip it, since the other processes may
        have written to it.
        """
        self.floor = self.next()
