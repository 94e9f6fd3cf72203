"""Epoch numbers that stop direct delivery from overtaking envelopes that another relay process stored.

A sender may just have been connected to another process, which acknowledged an envelope as stored. This process may not
know of that entry yet, so delivering the sender's next envelope from memory would overtake it. Therefore each new
sender gets an epoch, unless no other process can have stored anything. Its envelopes bypass the mailbox only for feeds
that have read their mailbox to the end since that epoch was issued.
"""

UNKNOWN = 2**62
"""A sender's epoch until Redis has registered it; higher than any feed's epoch, so direct delivery is disabled."""


class SenderEpochs:
    """Counter that issues epochs to senders in the order in which they connect.

    Attributes:
        now: the latest epoch; a feed records it when it starts a read.
        floor: the epoch for senders while this is the only process; no other process has written since.
    """

    __slots__ = ("floor", "now")

    def __init__(self) -> None:
        self.now = 0
        self.floor = 0

    def next(self) -> int:
        """Issue a new epoch for a sender that may have been connected to another process."""
        self.now += 1
        return self.now

    def became_alone(self) -> None:
        """Advance `floor` to a new epoch, because other processes have left and may have stored envelopes."""
        self.floor = self.next()
