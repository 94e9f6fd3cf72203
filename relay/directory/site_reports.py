"""Collects the problems that sites report on their connections to one relay process. No I/O."""

from collections import defaultdict

from rmb_peer.protocol.problem_reports import END, Reported, read_problem

CODES_MAX = 64
"""Different problems of one site that a process ever shows by name, because each becomes a series in Prometheus."""

OTHER = "other"
"""The code that replaces further ones."""


class SiteReports:
    """The latest report of each site.

    Attributes:
        unwritten: the reports that Redis needs, by site.
    """

    def __init__(self) -> None:
        self.unwritten: dict[int, list[Reported]] = {}
        self._known: defaultdict[int, set[Reported]] = defaultdict(set)
        self._arriving: defaultdict[object, set[Reported]] = defaultdict(set)
        self._latest: dict[object, tuple[int, list[Reported]]] = {}

    def on_pong(self, twin: int, connection: object, payload: bytes) -> None:
        """Handle an untrusted pong of an admitted site."""
        if payload == END:
            self.unwritten[twin] = sorted(self._arriving.pop(connection, ()))
            self._latest[connection] = twin, self.unwritten[twin]
        elif (problem := read_problem(payload)) is not None:
            if len(known := self._known[twin]) < CODES_MAX:
                known.add(problem)
            self._arriving[connection].add(problem if problem in known else problem._replace(code=OTHER))

    def closed(self, connection: object) -> None:
        """Let a connection's report expire. Deleting it could hit the site's newer report at another process."""
        self._arriving.pop(connection, None)
        self._latest.pop(connection, None)

    def renew(self) -> None:
        """Have the reports of the open connections written again."""
        self.unwritten.update(self._latest.values())
