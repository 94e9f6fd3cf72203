"""The names of a bridge's durable consumers, which stay the same when its key changes.

A consumer is named after the key with which it was first used, and that name is saved under the twin. A name made of
the twin id would not be unique, because sites of two networks can publish one stream.
"""

import hashlib
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import Any

from rmb_peer.bridges.nats.connection import NatsConnection, NatsDenied
from rmb_peer.bridges.nats.consumers import consumers_of
from rmb_peer.bridges.state.positions import Positions

_PURPOSE = "Holds messages until the subscribers of an rmb-peer bridge have stored them"


class DurableNames:
    """Finds the consumer of each durable publication of one bridge.

    Attributes:
        description: the description of these consumers, by which a bridge without its saved state recognises them.
    """

    def __init__(self, positions: Positions | None, author: bytes, twin: int | None, network: Iterable[str]) -> None:
        """Prepare the names for the bridge of `twin`. `network` has the addresses of its registry and relays."""
        self._positions = positions
        self._author = author
        self._owner = author.hex() if twin is None else twin
        self.description = f"{_PURPOSE} (site {self._owner} of {_digest(' '.join(sorted(network)).encode())})"

    def new(self, subject: str) -> str:
        """Return the name for a publication that has no consumer yet."""
        return f"rmb-bridge-{_digest(self._author + subject.encode())}"

    async def find(self, connection: NatsConnection, stream: str, subject: str) -> str:
        """Return the name of a publication's consumer, and save it at the first call."""
        if self._positions is None:
            return self.new(subject)
        entry = self._entry(stream, subject)
        if (name := await self._positions.load(entry)) is None:
            name = self.new(subject)
            async for consumer in _consumers(connection, stream, subject, at_least=1):
                if consumer["config"].get("description") == self.description:
                    name = str(consumer["name"])
            await self._positions.save(entry, name)
        return name

    async def is_saved(self, stream: str, subject: str) -> bool:
        """Return whether `find` has named this publication's consumer before, also in an earlier run."""
        return self._positions is not None and await self._positions.load(self._entry(stream, subject)) is not None

    async def note_gap(self, stream: str, subject: str, through: int) -> None:
        """Save that this publication had no consumer for some messages up to the sequence `through`."""
        if self._positions is not None:
            await self._positions.save(f"gap of {self._entry(stream, subject)}", str(through))

    async def gap(self, stream: str, subject: str) -> int:
        """Return the sequence that `note_gap` has saved last, or 0."""
        if self._positions is None:
            return 0
        return int(await self._positions.load(f"gap of {self._entry(stream, subject)}") or 0)

    def _entry(self, stream: str, subject: str) -> str:
        return f"durable {self._owner} {stream} {subject}"

    async def others(self, connection: NatsConnection, stream: str, subject: str, own: str) -> dict[str, bool]:
        """Return the consumers that may be from a former key, and whether each holds messages that nobody asks for.

        A consumer that names no site may also be that of another bridge.
        """
        return {
            one["name"]: not one["num_waiting"] and one["num_pending"] + one["num_ack_pending"] > 0
            async for one in _consumers(connection, stream, subject, at_least=2)
            if one["name"] != own and is_of_a_bridge(one, subject)
        }


def is_of_a_bridge(consumer: dict[str, Any], subject: str) -> bool:
    """Return whether a `CONSUMER.INFO` is that of some bridge's durable publication of `subject`."""
    config = consumer["config"]
    return bool(config.get("filter_subject") == subject and config.get("description", "").startswith(_PURPOSE))


async def _consumers(
    connection: NatsConnection, stream: str, subject: str, at_least: int
) -> AsyncIterator[dict[str, Any]]:
    """Yield the consumers of `subject`, if the stream has `at_least` so many in all and the NATS user may list them."""
    if (await connection.api(f"STREAM.INFO.{stream}"))["state"]["consumer_count"] < at_least:
        return  # the server would log a violation for a user without the optional permission
    with suppress(NatsDenied):
        async for consumer in consumers_of(connection, stream):
            if consumer["config"].get("filter_subject") == subject:
                yield consumer


def _digest(data: bytes) -> str:
    return hashlib.blake2s(data, digest_size=6).hexdigest()
