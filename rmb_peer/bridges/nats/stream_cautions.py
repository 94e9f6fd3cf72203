"""The properties of a local NATS stream that weaken the guarantees of a copy; see `bridges/setup_check.py`."""

from collections.abc import Iterator
from typing import Any

from rmb_peer.bridges.core.headers import value_of
from rmb_peer.bridges.core.records import ORIGIN
from rmb_peer.bridges.core.stores import is_kv_stream, is_object_stream
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.cursor import Cursor
from rmb_peer.bridges.nats.stream import streams_with

SAMPLE_MESSAGES = 10_000
"""How many of a target's latest messages are searched for other writers."""

_READ_BYTES = 1024 * 1024


class StreamCautions:
    """Examines streams without changing them. The methods raise the errors of `NatsConnection.api` and `Cursor`."""

    def __init__(self, connection: NatsConnection) -> None:
        self._connection = connection
        self._of_target: dict[str, list[str]] = {}

    async def source_reasons(self, stream: str) -> list[str]:
        """Return the reasons for a published stream."""
        return list(_reading_reasons(await self._connection.api(f"STREAM.INFO.{stream}")))

    async def target_reasons(self, subjects: str) -> list[str]:
        """Return the reasons for the streams that store `subjects`. A hub's shared target is read only once."""
        streams = await streams_with(self._connection, (subjects,))
        for stream in streams:
            if stream not in self._of_target:
                self._of_target[stream] = await self._examine_target(stream)
        return [reason for stream in streams for reason in self._of_target[stream]]

    async def _examine_target(self, stream: str) -> list[str]:
        info = await self._connection.api(f"STREAM.INFO.{stream}")
        reasons = list(_reading_reasons(info))
        # The search needs a consumer, which would remove a queue's messages.
        if not reasons and await self._has_other_writer(stream, info["state"]["last_seq"]):
            reasons.append(f"another program has written to stream {stream}")
        if info["config"].get("subject_transform"):
            reasons.append(f"stream {stream} has a subject transform")
        return reasons

    async def _has_other_writer(self, stream: str, last: int) -> bool:
        cursor = Cursor(self._connection, stream, (), max(0, last - SAMPLE_MESSAGES), headers_only=True)
        try:
            await cursor.open()
            while cursor.position < last and (messages := await cursor.read(_READ_BYTES, 0)):
                if any(value_of(message.headers, ORIGIN) is None for message in messages):
                    return True
        finally:
            await cursor.close()
        return False


def _reading_reasons(info: dict[str, Any]) -> Iterator[str]:
    config = info["config"]
    stream = config["name"]
    if config["retention"] != "limits":
        yield f"stream {stream} is a queue, so a job can arrive twice"
    elif is_kv_stream(stream):
        yield f"stream {stream} is a KV bucket"
    elif is_object_stream(stream):
        yield f"stream {stream} is an object store"
    elif 0 < config["max_consumers"] <= info["state"]["consumer_count"]:
        yield f"stream {stream} has reached its max_consumers"
