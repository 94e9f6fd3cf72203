"""The interface for a replicated state machine that runs inside a member's process."""

from collections.abc import Callable
from typing import Protocol


class Application(Protocol):
    """A replicated state machine. It begins empty at each start: the member loads a snapshot and applies the rest."""

    @property
    def name(self) -> str:
        """Type and version of the state machine, such as `registry/1`. It must match on all members of a cluster."""
        ...

    def apply(self, number: int, data: bytes) -> None:
        """Apply the next committed message.

        Must be deterministic, and must skip invalid messages instead of raising.
        """
        ...

    def snapshot(self) -> Callable[[], bytes]:
        """Capture the state and return a function that serialises it.

        That function runs in another thread, concurrently with `apply`.
        """
        ...

    def load(self, state: bytes) -> None:
        """Replace the state with a snapshot. Called at startup, and when this member has fallen too far behind."""
        ...
