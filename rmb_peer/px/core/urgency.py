"""Which of a leader's messages somebody waits for. The others may leave a moment later, together.

A proposal is urgent for the majority that has chosen the last one. Everything is urgent for members that have clients.
To the agreement this is a slow network, and nothing else.
"""

from collections.abc import Set

from rmb_peer.px.core.messages import Accept, Decided, Message


class Urgency:
    """What a leader has seen lately.

    Attributes:
        quickest: whose votes have chosen the last entry.
        with_clients: who has handed in messages.
    """

    def __init__(self) -> None:
        self.quickest: Set[str] = frozenset()
        self.with_clients: set[str] = set()

    def forget(self) -> None:
        """All race for the next entry, so that one who has become quicker is found."""
        self.quickest, self.with_clients = frozenset(), set()

    def may_wait(self, member: str, message: Message) -> bool:
        """Whether nobody waits for this."""
        if member in self.with_clients or not self.quickest:
            return False
        return type(message) is Decided or (type(message) is Accept and member not in self.quickest)
