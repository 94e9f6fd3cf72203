"""Warns of durable messages whose `not_before`, `replace` or `supersede` was ignored, because it was misplaced."""

import logging
from collections.abc import Callable, Iterator

from rmb_peer.queues.codec.messages import OutgoingRequest
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity

REPORTED_S = 24 * 3600
"""Seconds for which the warning lasts after the latest such message."""

SKEW_S = 5
"""Seconds by which a time must lie ahead. That of a forwarded request has passed, but by the clock of Redis."""

_LOG = get_logger("gateway")


class IgnoredOptions:
    """The latest message for each ignored option."""

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self._wall_clock = wall_clock
        self._latest: dict[str, tuple[float, str]] = {}

    def note(self, uid: str, request: OutgoingRequest) -> None:
        """Remember the misplaced options of a request that would have made a difference."""
        for option in request.misplaced:
            now_s = self._wall_clock()
            if option.matters_until_s > now_s + SKEW_S:
                if not self._is_reported(option.name):
                    event(_LOG, logging.WARNING, "ignored an option outside `one_way`", option=option.name, uid=uid)
                self._latest[option.name] = now_s, uid

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each option that was ignored recently."""
        for name, (_, uid) in self._latest.items():
            if self._is_reported(name):
                effect = "was not scheduled" if name == "not_before" else "did not end an earlier message"
                value = '"YYYY-MM-DDThh:mm:ssZ"' if name == "not_before" else "true"
                cause = f"A durable message {effect}, because its `{name}` was outside `one_way`. The latest is {uid}"
                remedy = f'make the program send "one_way":{{"{name}":{value}}}; this warning then ends after a day'
                yield Problem("option_ignored", Severity.WARNING, cause, remedy)

    def _is_reported(self, name: str) -> bool:
        return name in self._latest and self._wall_clock() - self._latest[name][0] < REPORTED_S
