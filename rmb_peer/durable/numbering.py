"""The numbers of the durable messages that this run of the gateway has queued."""

import asyncio


class Numbering:
    """The state that the queues share with the receipts, which wait for the disk by number.

    Attributes:
        last: the number of the newest message.
        appending: held from the choice of a number until its message is in Redis.
    """

    def __init__(self) -> None:
        self.last = 0
        self.appending = asyncio.Lock()

    async def last_stored(self) -> int:
        """Return the number up to which the messages are in Redis."""
        async with self.appending:
            return self.last
