"""Names of the entries in a target bucket's trash.

A version of the object `KEY` is kept as `FOLDER/LEFT_WRITTEN/KEY`. The two times say when it left its key, and when it
was written there. So a listing describes each entry, and begins with the oldest.

A key that is too long for this, or has an empty path segment, is replaced by its hash: `FOLDER/LEFT_WRITTEN_hash/HASH`.
The real key is then the content of a *key file*, `FOLDER/LEFT_WRITTEN_key/HASH`.

A trash in another bucket is below `FOLDER/TARGET/`, so several targets can share that bucket.
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import blake2s
from typing import NamedTuple

from rmb_peer.bridges.core.changes import KEY_BYTES_MAX
from rmb_peer.bridges.core.sidecars import PREFIX

FOLDER = f"{PREFIX}{PREFIX}trash/"
"""Only an object under `PREFIX` could have its sidecar here, and the bridge skips such objects."""

PROBE = "probe-"
"""How the name of an object begins that only tests who can read a trash."""

_LEFT = "%Y-%m-%dT%H%M%S.%fZ"
_WRITTEN = "%Y-%m-%dT%H%M%SZ"
_SECOND = r"\d{4}-\d\d-\d\dT\d{6}"
_NAME = re.compile(
    rf"({re.escape(FOLDER)}(?:[^/]+/)??)({_SECOND}\.\d{{6}}Z)_({_SECOND}Z)(_hash)?/(.+)", re.DOTALL | re.ASCII
)


class Place(NamedTuple):
    """The bucket and folder of a trash."""

    bucket: str
    folder: str = FOLDER


def places(target: str, trash_bucket: str | None) -> list[Place]:
    """Return where the entries of a target can be. New ones go to the first place."""
    own = Place(target)
    return [own] if trash_bucket in (None, target) else [Place(str(trash_bucket), f"{FOLDER}{target}/"), own]


@dataclass(frozen=True, slots=True)
class Entry:
    """A version of an object in the trash.

    Attributes:
        key: the object's full key in the target bucket; `None` if it must be read from the key file.
        left: when the version left its key, by the bridge's clock.
        written: when the version was written to its key, by the S3 server's clock, rounded down to a second.
    """

    key: str | None
    left: datetime
    written: datetime


def name(key: str, left: datetime, written: datetime, trash: str = FOLDER) -> str:
    """Return the name of the entry for the version that was at `key` from `written` until `left`."""
    folder = f"{trash}{left.astimezone(UTC):{_LEFT}}_{written.astimezone(UTC):{_WRITTEN}}"
    plain = f"{folder}/{key}"
    if len(plain.encode()) <= KEY_BYTES_MAX and all(key.split("/")):
        return plain
    return f"{folder}_hash/{blake2s(key.encode()).hexdigest()}"


def last_part(entry_name: str) -> str:
    """Return what follows the times in an entry's name: the object's key, or its hash."""
    match = _NAME.fullmatch(entry_name)
    return match[5] if match else ""


def parse(listed: str, trash: str = FOLDER) -> Entry | None:
    """Return the entry with the name `listed`, or `None` for any other object, such as a key file."""
    if (match := _NAME.fullmatch(listed)) is None or match[1] != trash:
        return None
    _, left, written, is_hashed, key = match.groups()
    try:
        return Entry(None if is_hashed else key, datetime.fromisoformat(left), datetime.fromisoformat(written))
    except ValueError:
        return None


def key_file(entry_name: str) -> str | None:
    """Return the name of the object that holds the entry's key in UTF-8, or `None` if the entry's name has the key."""
    match = _NAME.fullmatch(entry_name)
    return f"{entry_name[: match.start(4)]}_key/{match[5]}" if match and match[4] else None
