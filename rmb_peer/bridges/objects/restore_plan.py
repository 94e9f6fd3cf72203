"""Which version of each key `bridge restore` brings back."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True)
class Stored:
    """A version of an object in a target bucket: the current one, or one in the trash.

    Attributes:
        key: the object's key in the target bucket.
        place: where the version is stored now.
        written: when it was written to `key`.
        left: when it left `key`; `None` for the current version.
        bucket: the bucket of `place`.
    """

    key: str
    place: str
    etag: str
    size: int
    written: datetime
    left: datetime | None = None
    bucket: str = ""


def deleted(trash: Iterable[Stored], current: Mapping[str, Stored]) -> list[Stored]:
    """Return the last version of each key that has no object now. `trash` begins with the oldest entry."""
    return list({one.key: one for one in trash if one.key not in current}.values())


def with_earlier(trash: Iterable[Stored], versions: Iterable[Stored]) -> int:
    """Return how many of `versions` are not the only entry of their key."""
    entries = Counter(one.key for one in trash)
    return sum(entries[one.key] > 1 for one in versions)


def state_at(time: datetime, trash: Iterable[Stored], current: Mapping[str, Stored]) -> list[Stored]:
    """Return the version that each key had at `time`. `trash` begins with the oldest entry.

    That is the first version to leave the key from `time` on, unless it was written later.
    """
    first: dict[str, Stored] = {}
    for one in (*trash, *current.values()):
        if one.left is None or one.left >= time:
            first.setdefault(one.key, one)
    return [one for one in first.values() if one.written <= time]
