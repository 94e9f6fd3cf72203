"""The types that the transfer of durable messages shares with the side of the local programs. No I/O."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

from rmb_peer.durable.lanes import site_of

if TYPE_CHECKING:
    from rmb_peer.protocol.pb.durable_pb2 import Message, Record

IDLE_SWEEP_S = 10.0
"""Seconds between the searches for timeouts while no message has one."""


class MessageId(NamedTuple):
    """The identity of a waiting message. Its text form is the member of the sorted sets in `keys`.

    Attributes:
        destination: its queue: a twin id in decimal or a site name, and perhaps a lane (`lanes.py`).
        series, number: the position by which the receiver detects duplicates.
        accepted_s: the Unix time at which the message was queued.
    """

    uid: str
    destination: str
    series: int
    number: int
    accepted_s: int

    @property
    def site(self) -> str:
        """The twin id in decimal, or the site name, to which the message is addressed."""
        return site_of(self.destination)

    def __str__(self) -> str:
        return f"{self.uid} {self.destination} {self.series:x} {self.number} {self.accepted_s}"

    @classmethod
    def parse(cls, text: bytes) -> "MessageId":
        """Read the text form. A uid may contain spaces."""
        uid, destination, series, number, accepted_s = text.decode().rsplit(" ", 4)
        return cls(uid, destination, int(series, 16), int(number), int(accepted_s))


class Outcome(NamedTuple):
    """The end of a message's wait: it was delivered, or it failed.

    Attributes:
        record: the stored message. If that is missing or damaged, it has only the uid.
        twin: the destination; 0 if its name was not resolved.
        error: code and text; `None` if the receiver's gateway has the message.
        duplicate: the receiver knew the message's key, and did not push it again.
        uncertain: the message failed, but may have been delivered. The error text says so too.
        payload_differs: it is a duplicate, and the first message with its key had another payload.
        is_last_copy: it is a report with `has_copy`, and the other gateway lacks that request.
        has_part: it was not delivered, but the receiver may have the start of its file.
    """

    id: MessageId
    record: "Record"
    twin: int = 0
    error: tuple[int, str] | None = None
    duplicate: bool = False
    uncertain: bool = False
    payload_differs: bool = False
    is_last_copy: bool = False
    has_part: bool = False


class Push(NamedTuple):
    """What to write to the receiver's Redis for one message, atomically with the sender's position.

    Attributes:
        list_name: the list that gets `value`; empty to push nothing.
        life_s: the seconds for which the entry may wait in the list, where it counts against the sender's quota.
        then: Redis commands that run after the push.
        is_stray: it is a report that nothing awaits. Any twin can send one, so it must not create a position.
        stays: the list must have no expiry.
        waits: its batch must wait, as if the list were full.
        due_s: the Unix time until which the entry waits among the retries; 0 to push it at once.
    """

    list_name: str
    value: bytes
    life_s: int = 0
    then: Sequence[Sequence[bytes | str | int]] = ()
    is_stray: bool = False
    stays: bool = False
    waits: bool = False
    due_s: int = 0


NO_PUSH = Push("", b"")
STRAY = Push("", b"", is_stray=True)


class LocalSide(Protocol):
    """The part of the gateway that faces local programs."""

    async def conclude(self, outcomes: Sequence[Outcome]) -> None:
        """Remove each message from its queue with `durable_remove`, and atomically report its outcome.

        A message that is no longer queued has had another outcome, and must not be reported again.
        """

    async def pushes(self, source: int, messages: "Sequence[Message]", sealed: bool) -> Sequence[Push]:
        """Return what to write for each message from the twin `source`. Requests have passed the access rules.

        Any effect must be safe to repeat, since a message may be a duplicate or may have to wait.
        """
