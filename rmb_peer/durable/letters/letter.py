"""A dead letter, and what it says about its message. No I/O."""

from dataclasses import dataclass, field
from typing import Any

from rmb_peer.durable.endings import Ending, ending_named
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.codec import json_fields, lenient_json

FAILURE_GROUPS = (keys.DEAD_DURABLE, keys.DEAD_RESPONSE)
"""The groups of the letters that the problem `durable_failed` counts."""


@dataclass(frozen=True, slots=True)
class Letter:
    """A dead letter as stored in Redis.

    Attributes:
        id: its stream id.
        at_s: the time at which it was stored, in Unix seconds.
        kind, reason, raw, uid, list_name: see `queues.DeadLetter`.
        order: for a durable message, digits that sort like the order in which it was accepted; else empty.
        group, ending_label: its fields `group` and `ending`; empty if it lacks them.
        is_late_copy: it is the receiver's copy of a failure that its sender did not acknowledge within `keep`.
        is_too_large: its own gateway has rejected the message for its size.
    """

    id: str
    at_s: float
    kind: str
    reason: str
    raw: bytes
    uid: str
    list_name: str
    order: str = field(default="", kw_only=True)
    group: str = field(default="", kw_only=True)
    ending_label: str = field(default="", kw_only=True)
    is_late_copy: bool = field(default=False, kw_only=True)
    is_too_large: bool = field(default=False, kw_only=True)

    @property
    def is_failure(self) -> bool:
        """Whether the problem `durable_failed` counts it until it is acknowledged."""
        return self.group in FAILURE_GROUPS

    @property
    def ending(self) -> Ending | None:
        """How its durable message has ended; `None` for any other letter, such as that of a response."""
        if self.ending_label:
            return ending_named(self.ending_label)
        if self.group == keys.DEAD_DURABLE:  # a stored letter may have no label
            return Ending.SECOND_COPY if self.kind == "received" else Ending.UNCONFIRMED
        return Ending.UNCONFIRMED if self.is_failure and self.kind == "unfinished" else None

    @property
    def place(self) -> str:
        """Its `order`, or else digits that sort it behind the messages that were accepted before it was stored."""
        return self.order or f"{int(self.at_s):010}{'9' * 12}"

    def follows(self, entry: str) -> bool:
        """Return whether it was stored after the letter with the id `entry`. Every letter follows an empty id."""
        return _numbers(self.id) > _numbers(entry)

    @property
    def goes_back_to(self) -> str | None:
        """The Redis list to which the message is pushed if the operator retries this dead letter.

        It is `None` for a message from another gateway that only its sender can resend.
        """
        if self.list_name.startswith(keys.OWN_PREFIX):  # an application can write dead letters
            return None
        return {"request": keys.LOCAL_REQUESTS, "response": keys.LOCAL_REPLIES}.get(
            self.kind if not self.list_name else "", self.list_name or None
        )

    def predates(self, time_s: int) -> bool:
        """Return whether the message was accepted, or else the letter was stored, by this Unix second."""
        return int(self.order[:10] if self.order[:10].isdecimal() else self.at_s) <= time_s

    @property
    def file(self) -> str | None:
        """The untrusted path of its message's file: absolute at the receiver, or within the sender's directory."""
        try:
            file = json_fields.object_of(self.raw).get("file") if b'"file":{' in self.raw else None
        except BadRequest:
            return None
        match file:
            case {"path": str(path)}:
                return path
            case {"id": str(name)}:
                return f"held/{name}"
        return None

    @property
    def reference(self) -> str | None:
        """The reference string that the calling program gave the message (its JSON field `ref`), or `None`."""
        try:
            return json_fields.optional_text(json_fields.object_of(self.raw), "ref")
        except BadRequest:
            return None


def fields_of(letter: Letter) -> dict[str, Any]:
    """Return the fields of a letter's message; none if it is not a JSON object."""
    try:
        return json_fields.object_of(letter.raw)
    except BadRequest:
        return lenient_json.object_of(letter.raw) or {}


def sites_of(letter: Letter, fields: dict[str, Any]) -> list[str]:
    """Return the other sites of a letter's message, as names or decimal twin ids: its destinations, or its source."""
    found = fields.get("dst" if letter.goes_back_to and not letter.list_name else "src")
    sites = found if isinstance(found, list) else [found]
    return [str(site).partition(":")[0] for site in sites if isinstance(site, int | str)]


def _numbers(entry: str) -> list[int]:
    return [int(part) for part in entry.split("-") if part.isdecimal()]
