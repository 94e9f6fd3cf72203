"""Facts about a stream, as its NATS server tells them."""

import re
from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection
from rmb_peer.bridges.nats.cursor import StreamGone

_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)")


class StreamFacts(NamedTuple):
    """What the server says about a stream.

    Attributes:
        incarnation_ns: when it was made; another one after it was deleted and made again.
        first, last: sequences that it holds; 0 while it is empty.
        retention: `limits`, `interest` or `workqueue`.
    """

    name: str
    incarnation_ns: int
    first: int
    last: int
    retention: str


async def stream_facts(connection: NatsConnection, name: str) -> StreamFacts:
    """Ask for them.

    Raises:
        NatsUnavailable: the server is away.
        StreamGone: there is no such stream.
    """
    try:
        answer = await connection.api(f"STREAM.INFO.{name}")
    except JetStreamRefused as error:
        raise StreamGone(f"stream {name}: {error.text}") from None
    state = answer["state"]
    first = state["first_seq"] if state["messages"] else 0
    return StreamFacts(name, nanoseconds(answer["created"]), first, state["last_seq"], answer["config"]["retention"])


async def streams_with(connection: NatsConnection, filters: Sequence[str]) -> list[str]:
    """The names of the streams that hold any of these subjects.

    Raises:
        NatsUnavailable: the server is away.
    """
    names: set[str] = set()
    for one in filters:
        answer = await connection.api("STREAM.NAMES", {"subject": one})
        names.update(answer.get("streams") or ())
    return sorted(names)


def nanoseconds(text: str) -> int:
    """A time as the server writes it (RFC 3339 with up to nine digits of a second), in nanoseconds since 1970.

    Raises:
        ValueError: it is no such time.
    """
    found = _TIME.fullmatch(text)
    if found is None:
        raise ValueError(f"no time: {text!r}")
    seconds = int(datetime.fromisoformat(found[1] + found[3]).timestamp())
    return seconds * 1_000_000_000 + int((found[2] or "").ljust(9, "0"))
