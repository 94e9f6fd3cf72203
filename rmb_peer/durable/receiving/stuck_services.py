"""The commands that have the problem `service_stuck` here, which the senders of their messages learn. No I/O."""

from collections.abc import Callable, Iterable, Sequence

from rmb_peer.runtime.problems import Problem


class StuckServices:
    """`permits` returns whether a twin may call a command."""

    def __init__(self, permits: Callable[[int, str], bool]) -> None:
        self._permits = permits
        self._commands: Sequence[str] = ()

    def note(self, problems: Iterable[Problem]) -> None:
        """Take the gateway's present problems."""
        self._commands = [one.subject for one in problems if one.code == "service_stuck"]

    def known_to(self, twin: int) -> list[str]:
        """Return `Batch.stuck` for a twin."""
        return [command for command in self._commands if self._permits(twin, command)]
