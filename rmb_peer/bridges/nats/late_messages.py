"""Finds the late messages that a target stream must not get, because they would replace or push out newer ones."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from rmb_peer.bridges.core.records import Record, from_stored
from rmb_peer.bridges.core.stores import is_kv_stream, is_object_stream, keeps_subjects
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.stamps import message_at
from rmb_peer.bridges.nats.stream import streams_with


@dataclass
class LateMessages:
    """One check of late messages against the targets.

    Attributes:
        sequence_of: returns the source sequence of a copy that the target holds; 0 if it is of another source.
        replaced: the sequences of messages whose key or last value is newer.
        surplus: the sequences of messages for which a limit has no room beside the newer ones.
    """

    connection: NatsConnection
    sequence_of: Callable[[Record], int]
    replaced: set[int] = field(default_factory=set)
    surplus: set[int] = field(default_factory=set)

    async def check(self, late: Mapping[str, Sequence[int]]) -> None:
        """Check the ascending source sequences of each local subject."""
        by_stream = defaultdict[str, list[int]](list)
        for subject, sequences in late.items():
            if len(names := await streams_with(self.connection, [subject])) == 1:
                await self._check_subject(names[0], subject, sequences)
                by_stream[names[0]] += sequences
        for stream, sequences in by_stream.items():
            info = await self.connection.api(f"STREAM.INFO.{stream}")
            limit = info["config"].get("max_msgs", 0)
            if limit > 0 and info["config"].get("discard") != "new":
                left = sorted(set(sequences) - self.replaced - self.surplus)
                self.surplus.update(await self._without_room(stream, ">", left, limit - info["state"]["messages"]))

    async def _check_subject(self, stream: str, subject: str, late: Sequence[int]) -> None:
        info = await self.connection.api(f"STREAM.INFO.{stream}", {"subjects_filter": subject})
        config = info["config"]
        limit = 0 if config.get("discard_new_per_subject") else config.get("max_msgs_per_subject", 0)
        if not keeps_subjects(config):
            return
        if limit == 1 or is_kv_stream(stream) or is_object_stream(stream):
            newest = self._sequence(await message_at(self.connection, stream, subject))
            self.replaced.update(sequence for sequence in late if sequence <= newest)
        elif limit > 0:
            room = limit - (info["state"].get("subjects") or {}).get(subject, 0)
            self.surplus.update(await self._without_room(stream, subject, late, room))

    async def _without_room(self, stream: str, filter_: str, late: Sequence[int], room: int) -> Sequence[int]:
        """Return the oldest of `late` that fit neither into `room` nor in place of older messages."""
        count = max(0, len(late) - max(0, room))
        after = 0
        while count and (oldest := await message_at(self.connection, stream, filter_, after=after)):
            if self._sequence(oldest) >= late[count - 1]:
                return late[:count]
            after = oldest.sequence
            count -= 1
        return ()

    def _sequence(self, message: StreamMessage | None) -> int:
        found = from_stored(message.subject, message.headers, message.payload) if message else None
        return 0 if found is None else self.sequence_of(found[0])
