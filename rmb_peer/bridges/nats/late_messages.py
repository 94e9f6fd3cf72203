"""Finds the late messages that a target stream must not get, because they would replace or push out newer ones."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from rmb_peer.bridges.core.records import Record, from_stored
from rmb_peer.bridges.core.stores import is_kv_stream, is_object_stream, stored_subject
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.stamps import find_message
from rmb_peer.bridges.nats.stream import streams_with

_OVERHEAD_BYTES_MIN = 16
_OVERHEAD_BYTES_MAX = 34
"""What JetStream counts for a message besides its subject, headers and payload: in memory, and in a file."""


@dataclass
class LateMessages:
    """One check of late messages against the targets.

    Attributes:
        sequence_of: returns the source sequence of a copy that the target holds; 0 if it is of another source.
        size_of: returns at most how many bytes the subject, headers and payload of a late message have.
        replaced: the sequences of messages whose key or last value is newer.
        surplus: the sequences of messages for which a limit has no room beside the newer ones.
    """

    connection: NatsConnection
    sequence_of: Callable[[Record], int]
    size_of: Callable[[int], int]
    replaced: set[int] = field(default_factory=set)
    surplus: set[int] = field(default_factory=set)

    async def check(self, late: Mapping[str, Sequence[int]]) -> None:
        """Check the ascending source sequences of each local subject."""
        by_stream = defaultdict[str, dict[str, Sequence[int]]](dict)
        for subject, sequences in late.items():
            if len(names := await streams_with(self.connection, [subject])) == 1:
                by_stream[names[0]][subject] = sequences
        for stream, by_subject in by_stream.items():
            await self._check_stream(stream, by_subject)

    async def _check_stream(self, stream: str, late: Mapping[str, Sequence[int]]) -> None:
        info = await self.connection.api(f"STREAM.INFO.{stream}")
        config = info["config"]
        by_stored = defaultdict[str | None, list[int]](list)  # a transform may merge subjects
        for subject, sequences in late.items():
            by_stored[stored_subject(config, subject)] += sequences
        for stored, sequences in by_stored.items():
            if stored is not None and config["retention"] == "limits":
                await self._check_subject(stream, stored, sorted(sequences))
        if config.get("discard") == "new":
            return
        left = sorted(set().union(*late.values()) - self.replaced - self.surplus)
        if (limit := config.get("max_msgs", 0)) > 0:
            await self._fit(stream, ">", left, limit - info["state"]["messages"])
        if (limit := config.get("max_bytes", 0)) > 0:
            added = _OVERHEAD_BYTES_MAX + len((config.get("subject_transform") or {}).get("dest", ""))
            await self._fit(
                stream,
                ">",
                left,
                limit - info["state"]["bytes"],
                lambda sequence: self.size_of(sequence) + added,
                lambda held: held.size_bytes + _OVERHEAD_BYTES_MIN,
            )

    async def _check_subject(self, stream: str, subject: str, late: Sequence[int]) -> None:
        info = await self.connection.api(f"STREAM.INFO.{stream}", {"subjects_filter": subject})
        config = info["config"]
        limit = 0 if config.get("discard_new_per_subject") else config.get("max_msgs_per_subject", 0)
        if limit == 1 or is_kv_stream(stream) or is_object_stream(stream):
            newest = self._sequence(await find_message(self.connection, stream, subject))
            self.replaced.update(sequence for sequence in late if sequence <= newest)
        elif limit > 0:
            room = limit - (info["state"].get("subjects") or {}).get(subject, 0)
            await self._fit(stream, subject, late, room)

    async def _fit(
        self,
        stream: str,
        filter_: str,
        late: Sequence[int],
        room: int,
        needs: Callable[[int], int] = lambda sequence: 1,
        frees: Callable[[StreamMessage], int] = lambda held: 1,
    ) -> None:
        """Add to `surplus` the oldest of `late` that fit neither into `room` nor in place of older messages."""
        after = 0
        for index in reversed(range(len(late))):
            room -= needs(late[index])
            while room < 0:
                if (oldest := await find_message(self.connection, stream, filter_, after=after)) is None:
                    return
                if self._sequence(oldest) >= late[index]:
                    self.surplus.update(late[: index + 1])
                    return
                after = oldest.sequence
                room += frees(oldest)

    def _sequence(self, message: StreamMessage | None) -> int:
        found = from_stored(message.subject, message.headers, message.payload) if message else None
        return 0 if found is None else self.sequence_of(found[0])
