"""Completes the commands that a remedy offers, so that a pasted one acts on the site or relay that was shown.

A remedy names a command in backticks, without the flags that select the site. Each output adds them here.
"""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.runtime.problems import Problem
from rmb_peer.store.url import public_url

_QUOTED = re.compile(r"`([^`]*)`( at (?:that|the) | there\b)?")
"""Text in backticks, and the words which say that a command is for another place."""

_IS_COMPLETE = re.compile(r" --(help|config|redis|data)\b")
_FOR_NO_SITE = ("rmb-peer join", "rmb-peer px")
_WITH_REDIS = re.compile(r"rmb-peer (app|cancel|dead|doctor|peers|queues|status|twin (accept|show)|where)\b")


@dataclass(frozen=True, slots=True)
class Selection:
    """The flags that select one site, bridge or relay. Each is `None` unless it is needed.

    Attributes:
        program: the first words of the commands that take these flags.
        config: the value of `--config`.
        redis: the value of a gateway's `--redis`. A URL that may hold a secret is shown as the placeholder `URL`.
        data: the value of `--data`.
    """

    program: str
    config: Path | str | None = None
    redis: str | None = None
    data: Path | str | None = None

    def in_text(self, text: str) -> str:
        """Return a remedy whose commands have these flags. A cause must not get them: it may quote another site."""
        return _QUOTED.sub(lambda found: found[0] if found[2] else f"`{self._completed(found[1])}`", text)

    def in_problem(self, problem: Problem) -> Problem:
        """Return the problem with these flags in its remedy."""
        return problem._replace(remedy=self.in_text(problem.remedy))

    def _completed(self, command: str) -> str:
        if not command.startswith(self.program) or command.startswith(_FOR_NO_SITE) or _IS_COMPLETE.search(command):
            return command
        words = []
        for flag, path in (("--config", self.config), ("--data", self.data)):
            if path is not None:
                words += [flag, str(Path(path).absolute())]
        if self.redis and "://" in self.redis and _WITH_REDIS.match(command):
            words += ["--redis", self.redis if public_url(self.redis) == self.redis else "URL"]
        return f"{command} {shlex.join(words)}" if words else command
