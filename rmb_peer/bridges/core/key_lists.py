"""Lists of a KV bucket's keys, and the differences between a bucket and its copy (spec bridge 5.4)."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Literal, NamedTuple

from rmb_peer.bridges.core.headers import Headers, value_of
from rmb_peer.bridges.core.stores import MARKER

OPERATION = b"KV-Operation"

Difference = Literal["absent", "outdated", "newer", "changed here"]


class Revision(NamedTuple):
    """A message of the source bucket without its value. `time_ns` is 0 if it came from another site."""

    subject: str
    sequence: int
    time_ns: int
    is_deleted: bool


class KeyPage(NamedTuple):
    """A part of the source bucket's revisions, in order.

    Attributes:
        filters: the subjects that the reader may see. The list says nothing about others.
        last: the bucket's last sequence, whatever its subject.
        more: further revisions follow.
        first: a sequence from which on neither limits nor a purge of the stream have removed anything; 0 if unknown.
        is_confirmed: the stream's leader has no further revision.
    """

    filters: tuple[str, ...]
    revisions: Sequence[Revision]
    last: int
    more: bool
    first: int = 0
    is_confirmed: bool = False


class Held(NamedTuple):
    """The latest message of a key in the copy.

    Attributes:
        sequence: its sequence in the copy.
        time_ns: its timestamp at the source; 0 for a repair's marker or rhio's object; `None` if another writer's.
        revision: its sequence at the source; 0 if it has none there, or can expire by its own TTL.
        subject: its subject at the source, if it has a revision.
        has_ttl: the copy removes it by its own TTL.
    """

    sequence: int
    time_ns: int | None
    is_deleted: bool
    revision: int = 0
    subject: str = ""
    has_ttl: bool = False


def is_marker(headers: Headers) -> bool:
    """Return whether a message with these headers says that its key was deleted, purged or has expired."""
    return value_of(headers, OPERATION) in (b"DEL", b"PURGE") or value_of(headers, MARKER) is not None


def last_gap(after: int, through: int, sequences: Iterable[int]) -> int:
    """Return the highest sequence in a range that is not among `sequences`, or 0."""
    present = set(sequences)
    return next((sequence for sequence in range(through, after, -1) if sequence not in present), 0)


def was_deleted(held: Held, first: int, gap: int) -> bool:
    """Return whether a key that the source lacks was deleted there.

    Limits and purges of the stream remove the oldest messages, so the source must still have an older one, `first`.
    A deletion writes a marker, so the subscriber must have missed a later one, `gap`.
    """
    return 0 < first < held.revision < gap


def differences(
    source: Mapping[str, Revision], copy: Mapping[str, Held], position: int, floor_ns: int
) -> dict[str, Difference]:
    """Compare the latest revisions of a complete list with a copy that has read the source up to `position`.

    Revisions up to `floor_ns` precede the subscription's start, so the copy need not have them.
    """
    found: dict[str, Difference] = {
        key: "absent" for key, held in copy.items() if held.time_ns and not held.is_deleted and key not in source
    }
    for key, revision in source.items():
        held = copy.get(key, Held(0, None, True))
        is_equal = held.time_ns == revision.time_ns or (held.is_deleted and revision.is_deleted)
        if (
            not is_equal
            and revision.sequence <= position
            and revision.time_ns > (floor_ns if held.time_ns is None else 0)
        ):
            if held.time_ns is None:
                found[key] = "changed here"
            else:
                found[key] = "newer" if held.time_ns > revision.time_ns and not held.is_deleted else "outdated"
    return found
