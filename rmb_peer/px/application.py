"""The interface for a replicated state machine that runs inside a member's process."""

from collections.abc import Callable
from typing import Protocol

SECRET_PREFIX = b'{"secret":'
"""The start of a message that only the application gets. `px tail` and the member's output show a placeholder."""


class Application(Protocol):
    """The interface of a state machine that px replicates by applying the committed messages on every member.

    It begins empty at each start: the member loads a snapshot into it and applies the messages after that.
    """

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
