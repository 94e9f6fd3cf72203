"""Reconstruction of one request's path from the log lines of the demo's processes.

Each process logs just after its step, so the times of adjacent steps in different processes may be out of order by a
fraction of a millisecond.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from rmb_peer.commands.demo.log_lines import LogLine

LINES_MAX = 10_000
"""Maximum number of log lines kept while tracing a message; one message produces about 20."""


@dataclass(frozen=True, slots=True)
class JourneyStep:
    """One step on the path of a traced request.

    Attributes:
        ms: milliseconds since the request was pushed; None if the step's log line was not seen.
        part: the name of the process.
        what: a description of the step.
    """

    ms: float | None
    part: str
    what: str


@dataclass(frozen=True, slots=True)
class _Expected:
    part: str
    event: str
    what: str
    fields: dict[str, Any]
    """The JSON fields that a log line must have to match this expected step of the demo's request.

    The line's process and event name must match too.
    """


_PATH = (
    _Expected("gateway-a", "taken", "dequeues the request from msgbus.system.local", {}),
    _Expected("gateway-a", "sent", "seals it for twin {destination}, signs it, sends {bytes} bytes to the relay", {}),
    _Expected("relay", "routed", "routes it from {source} to {destination} ({how})", {"kind": "request"}),
    _Expected("gateway-b", "received", "receives {bytes} bytes", {"kind": "request"}),
    _Expected("gateway-b", "delivered", "verifies and decrypts it, pushes it to {list}", {}),
    _Expected("echo", "program started", "pops it, starts its program", {}),
    _Expected(
        "echo", "program ended", "the program ends after {ms} ms; pushes its response to msgbus.system.reply", {}
    ),
    _Expected("gateway-b", "taken", "dequeues the response", {}),
    _Expected("gateway-b", "sent", "seals it for twin {destination}, signs it, sends {bytes} bytes to the relay", {}),
    _Expected("relay", "routed", "routes it from {source} to {destination} ({how})", {"kind": "response"}),
    _Expected("gateway-a", "received", "receives {bytes} bytes", {"kind": "response"}),
    _Expected("gateway-a", "delivered", "verifies and decrypts it, pushes it to {list}", {}),
)
"""The log lines that a request and its response are expected to produce in the demo's processes, in order.

Each is unambiguous: no process logs the same event and kind twice for one uid.
"""


def _path_over(relays: Sequence[str]) -> Iterator[_Expected]:
    for step in _PATH:
        if step.part != "relay":
            yield step
        else:
            passed = relays if step.fields["kind"] == "request" else reversed(relays)
            yield from (replace(step, part=relay) for relay in passed)


class Recorder:
    """A collector of the log lines that trace a request."""

    def __init__(self, *, relays: Sequence[str] = ("relay",)) -> None:
        """`relays` names the processes that the request passes between the gateways, in order."""
        self._path = tuple(_path_over(relays))
        self._lines: list[LogLine] = []

    def add(self, line: LogLine) -> None:
        """Keep a log line if it has a request's `uid` or `ref` field, unless `LINES_MAX` lines are already kept."""
        if ("uid" in line.fields or "ref" in line.fields) and len(self._lines) < LINES_MAX:
            self._lines.append(line)

    def uid_of(self, reference: str) -> str | None:
        """Return the uid that the gateway assigned to the request with the client's `reference`.

        Returns None until the gateway has logged that it took the request from Redis.
        """
        return next((line.fields.get("uid") for line in self._lines if line.fields.get("ref") == reference), None)

    def complete(self, reference: str) -> bool:
        """Return whether the demo's processes have logged every expected step of the request with the client's
        `reference`.
        """
        return all(line is not None for line in self._matched(reference))

    def steps(self, reference: str, pushed_at_s: float, popped_at_s: float) -> list[JourneyStep]:
        """Return the timed steps of the request with the client's `reference`, reconstructed from the processes' logs.

        They run from `pushed_at_s`, when the client pushed the request to Redis, to `popped_at_s`, when it popped the
        response.
        """
        way = [JourneyStep(0.0, "client", "pushes the request to msgbus.system.local on side A")]
        for expected, line in zip(self._path, self._matched(reference), strict=True):
            if line is None:
                way.append(JourneyStep(None, expected.part, f"({expected.event}: not seen)"))
            else:
                way.append(JourneyStep(_ms(line.at_s - pushed_at_s), expected.part, _fill(expected.what, line.fields)))
        way.append(JourneyStep(_ms(popped_at_s - pushed_at_s), "client", "pops the response"))
        return way

    def _matched(self, reference: str) -> list[LogLine | None]:
        uid = self.uid_of(reference)
        return [_find(self._lines, uid, expected) for expected in self._path]


def _find(lines: Iterable[LogLine], uid: str | None, expected: _Expected) -> LogLine | None:
    wanted = {"uid": uid, **expected.fields}
    candidates = (line for line in lines if (line.part, line.event) == (expected.part, expected.event) and uid)
    return next((line for line in candidates if all(line.fields.get(name) == wanted[name] for name in wanted)), None)


def _fill(text: str, fields: dict[str, Any]) -> str:
    return text.format_map(_Known(fields))


class _Known(dict[str, Any]):
    def __missing__(self, name: str) -> str:
        return "?"


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 2)
