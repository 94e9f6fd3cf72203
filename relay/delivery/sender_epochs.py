"""A logical clock that keeps a sender's envelopes in order when it reconnects to a different relay process.

The previous process may have just stored one of the sender's envelopes in a mailbox. This process may not know of that
entry yet. If it delivered the sender's next envelope directly from memory, that envelope would overtake the stored one.

Therefore each new sender gets the next value of a counter (its *epoch*). This is skipped if no other process can have
stored anything. The sender's envelopes bypass a receiver's mailbox only if that mailbox was read to the end after the
value was issued.
"""

UNKNOWN = 2**62
"""Placeholder for a sender's number (see `SenderEpochs`) until its session is registered in Redis.

An envelope may skip the receiver's mailbox only if the mailbox was read after the sender's number was issued. This
value is higher than any real number, so the sender's envelopes always go through the mailbox.
"""


class SenderEpochs:
    """Counter that numbers senders as they connect. The numbers are called epochs, but are unrelated to encryption.

    A sender's envelopes may bypass a mailbox only if the mailbox was read to the end after the sender got its number.
    This stops new envelopes from overtaking those that the sender stored through another relay process.

    Attributes:
        now: the latest epoch; recorded whenever a mailbox read starts.
        floor: the epoch at which this process became the only relay process. While it remains the only one, every new
            sender gets this number.
    """

    __slots__ = ("floor", "now")

    def __init__(self) -> None:
        self.now = 0
        self.floor = 0

    def next(self) -> int:
        """Increment the counter and return the new number.

        A connecting sender gets a new number if it may have been connected to another relay process before.
        """
        self.now += 1
        return self.now

    def became_alone(self) -> None:
        """Record that all other relay processes have stopped.

        The counter is incremented and stored as `floor`. Senders that connect from now on get that number. Their
        envelopes may bypass a mailbox only after the mailbox has been read again, since the other processes may have
        written to it.
        """
        self.floor = self.next()
