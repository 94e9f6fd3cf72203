"""Epoch numbers that stop direct delivery from overtaking envelopes that another relay process stored.

A sender may just have been connected to another process, which acknowledged an envelope as stored. This process may not
know of that entry yet, so delivering the sender's next envelope from memory would overtake it. Therefore each new
sender gets an epoch, unless no other process can have stored anything. Its envelopes bypass the mailbox only for feeds
that have read their mailbox to the end since that epoch was issued.
"""

UNKNOWN = 2**62
"""Placeholder for the epoch number of a sender that is not yet registered in Redis.

It is higher than any real number, so the sender's envelopes cannot bypass the receiver's mailbox.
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
        """Increment the counter and return it, to number a sender that may have come from another relay process."""
        self.now += 1
        return self.now

    def became_alone(self) -> None:
        """Record that this is now the only relay process: set `floor`, the number for new senders, to a new value.

        This forces mailboxes to be read again before they are bypassed, since the other processes may have written to
        them.
        """
        self.floor = self.next()
