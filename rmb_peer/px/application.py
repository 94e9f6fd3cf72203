"""State that a program builds from the agreed messages, inside the process of a member."""

from collections.abc import Callable
from typing import Protocol


class Application(Protocol):
    """A replicated state machine. It begins empty at each start: the member loads a snapshot and applies the rest."""

    @property
    def name(self) -> str:
        """Kind and version of its rules, as `registry/1`. All members of a cluster must have the same."""
        ...

    def apply(self, number: int, data: bytes) -> None:
        """Take the next message. Must do the same on every member, and skip what it cannot read instead of raising."""
        ...

    def snapshot(self) -> Callable[[], bytes]:
        """Freeze the state. The function returned encodes it in another thread, while more is applied."""
        ...

    def load(self, state: bytes) -> None:
        """Replace the state by a snapshot: at the start, and when this member was too far behind."""
        ...
