"""The names of a bridge's durable consumers, which stay the same when its key changes.

A consumer is named after the key with which it was first used, and that name is saved under the twin. A name made of
the twin id would not be unique, because sites of two networks can publish one stream.
"""

import hashlib
import logging
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import Any

from rmb_peer.bridges.nats.connection import NatsConnection, NatsDenied
from rmb_peer.bridges.positions import Positions
from rmb_peer.runtime.logs import event, get_logger

_PURPOSE = "Holds messages until the subscribers of an rmb-peer bridge have stored them"
_LOG = get_logger("bridge")


class DurableNames:
    """Finds the consumer of each durable publication of one bridge.

    Attributes:
        description: the description of these consumers, by which a bridge without its saved state recognises them.
    """

    def __init__(self, positions: Positions, author: bytes, twin: int | None, network: Iterable[str]) -> None:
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
        entry = f"durable {self._owner} {stream} {subject}"
        if (name := await self._positions.load(entry)) is None:
            name = self.new(subject)
            async for config in _consumers(connection, stream):
                if config.get("filter_subject") != subject:
                    continue
                if config.get("description") == self.description:
                    name = str(config["durable_name"])
                elif config.get("description", "").startswith(_PURPOSE) and config["durable_name"] != name:
                    text = "another bridge's consumer also holds these messages: remove it if that bridge is gone"
                    event(_LOG, logging.WARNING, text, stream=stream, consumer=config["durable_name"])
            await self._positions.save(entry, name)
        return name


async def _consumers(connection: NatsConnection, stream: str) -> AsyncIterator[dict[str, Any]]:
    """Yield the configuration of each consumer of a stream, if the NATS user may list them."""
    if not (await connection.api(f"STREAM.INFO.{stream}"))["state"]["consumer_count"]:
        return  # the server would log a violation for a user without the optional permission
    offset = 0
    with suppress(NatsDenied):
        while True:
            page = await connection.api(f"CONSUMER.LIST.{stream}", {"offset": offset})
            for consumer in page["consumers"] or ():
                yield consumer["config"]
            offset += page["limit"]
            if not page["consumers"] or offset >= page["total"]:
                return


def _digest(data: bytes) -> str:
    return hashlib.blake2s(data, digest_size=6).hexdigest()
