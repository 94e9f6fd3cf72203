"""JetStream API queries for stream names and stream state."""

import re
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from rmb_peer.bridges.core.stores import is_object_stream
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection
from rmb_peer.bridges.nats.pulls import StreamGone

HOLES_MAX = 100_000
"""Maximum number of a stream's removed sequences that are listed. Beyond that, all of them count."""

_KEEPS_CREATION_TIME_FROM = (2, 14, 6)
_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)")


class StreamFacts(NamedTuple):
    """A snapshot of a stream's creation time, sequence range and retention policy.

    Attributes:
        incarnation_ns: the creation time, which changes when the stream is recreated.
        first, last: its first and last sequence; `first` is 0 while the stream is empty.
        retention: `limits`, `interest` or `workqueue`.
    """

    name: str
    incarnation_ns: int
    first: int
    last: int
    retention: str


async def stream_facts(connection: NatsConnection, name: str) -> StreamFacts:
    """Query a stream's creation time, sequence range and retention policy.

    Raises:
        NatsUnavailable: the server is unreachable.
        StreamGone: the stream does not exist.
    """
    return (await dated_facts(connection, name))[0]


async def dated_facts(connection: NatsConnection, name: str) -> tuple[StreamFacts, str]:
    """Return `stream_facts`, and the time of the last write, which differs if a restored stream has grown again."""
    try:
        response = await connection.api(f"STREAM.INFO.{name}")
    except JetStreamRefused as error:
        raise StreamGone(f"stream {name}: {error.text}") from None
    state = response["state"]
    first = state["first_seq"] if state["messages"] else 0
    created_ns = nanoseconds(response["created"])
    return StreamFacts(name, created_ns, first, state["last_seq"], response["config"]["retention"]), state["last_ts"]


async def keeps_creation_time(connection: NatsConnection, name: str) -> bool:
    """Return whether a stream's server is of a version whose restarts do not change the stream's creation time."""
    try:
        config = (await connection.api(f"STREAM.INFO.{name}"))["config"]
    except JetStreamRefused as error:
        raise StreamGone(f"stream {name}: {error.text}") from None
    version = re.findall(r"\d+", (config.get("metadata") or {}).get("_nats.ver", ""))
    return tuple(map(int, version[:3])) >= _KEEPS_CREATION_TIME_FROM


async def check_not_recreated(connection: NatsConnection, facts: StreamFacts) -> None:
    """Raise `StreamGone` if the stream was recreated since `facts` were queried.

    The requests in between may then have read the new stream, in which the same sequences name other messages.
    """
    if (await stream_facts(connection, facts.name)).incarnation_ns != facts.incarnation_ns:
        raise StreamGone(f"stream {facts.name} was recreated")


async def removed_after(connection: NatsConnection, name: str, sequence: int) -> int:
    """Return at most how many of a stream's messages after `sequence` it no longer has."""
    return _removed_after((await connection.api(f"STREAM.INFO.{name}"))["state"], sequence)


def _removed_after(state: Mapping[str, int], sequence: int) -> int:
    at_start = max(0, state["first_seq"] - 1 - sequence)
    return max(0, min(state["last_seq"] - sequence, at_start + state.get("num_deleted", 0)))


class Holes:
    """Counts the messages that a stream has removed from a range, for a reader whose filter also causes gaps."""

    def __init__(self, connection: NatsConnection, name: str) -> None:
        self._connection = connection
        self._name = name
        self._listed: list[int] = []

    async def count(self, after: int, through: int) -> int:
        """Return at most how many are missing. The purged chunks of an object store's former versions do not count."""
        info = await self._connection.api(f"STREAM.INFO.{self._name}")
        state = info["state"]
        at_start = max(0, state["first_seq"] - 1 - after)
        holes = state.get("num_deleted", 0)
        if is_object_stream(self._name):
            return int(at_start)
        is_routine = info["config"]["retention"] != "limits" or info["config"].get("max_msgs_per_subject", 0) > 0
        if is_routine or holes > HOLES_MAX:
            return _removed_after(state, after)
        if holes != len(self._listed):
            info = await self._connection.api(f"STREAM.INFO.{self._name}", {"deleted_details": True})
            self._listed = sorted(info["state"].get("deleted") or ())
        return int(at_start + bisect_right(self._listed, through) - bisect_right(self._listed, after))


async def subject_counts(connection: NatsConnection, name: str, filter_: str) -> dict[str, int]:
    """Return the number of messages on each subject of a stream that matches `filter_`."""
    counts: dict[str, int] = {}
    while True:
        response = await connection.api(f"STREAM.INFO.{name}", {"subjects_filter": filter_, "offset": len(counts)})
        page = response["state"].get("subjects") or {}
        if page.keys() <= counts.keys():
            return counts
        counts |= page


async def streams_with(connection: NatsConnection, filters: Sequence[str]) -> list[str]:
    """Return the sorted names of the streams that capture any of these subjects.

    Raises:
        NatsUnavailable: the server is unreachable.
    """
    names: set[str] = set()
    for one in filters:
        offset = 0
        while True:
            response = await connection.api("STREAM.NAMES", {"subject": one, "offset": offset})
            names.update(page := response.get("streams") or ())
            offset += len(page)
            if not page or offset >= response["total"]:
                break
    return sorted(names)


def nanoseconds(text: str) -> int:
    """Convert an RFC 3339 timestamp with up to nine fractional digits to nanoseconds since 1970.

    Raises:
        ValueError: the timestamp is malformed.
    """
    found = _TIME.fullmatch(text)
    if found is None:
        raise ValueError(f"invalid timestamp: {text!r}")
    seconds = int(datetime.fromisoformat(found[1] + found[3]).timestamp())
    return seconds * 1_000_000_000 + int((found[2] or "").ljust(9, "0"))
