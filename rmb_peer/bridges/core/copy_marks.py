"""The mark of a small copy: one entry of its metadata, which replaces its sidecars (spec bridge 10).

Programs keep metadata when they copy or edit an object. So a mark counts only for the key and content that it names.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import blake2s

NAME = "x-amz-meta-rmb-copy"

OTHER_BYTES_MAX = 1800
"""Maximum size of the other metadata of a marked copy. S3 allows 2 KB in total."""


def mark(author: bytes, bucket: str, key: str, root: bytes) -> tuple[str, str]:
    """Return the header for a copy of the object `key` in the `bucket` of `author`, with the content hash `root`."""
    origin = blake2s(author + f"{bucket}/{key}".encode(), digest_size=16)
    return NAME, root.hex() + origin.hexdigest()


def restore_mark(bucket: str, key: str, etag: str) -> tuple[str, str]:
    """Return the header for the version with `etag` that is restored to `key` in `bucket`. It names no owner."""
    return NAME, "restored-" + blake2s(f"{etag} {bucket}/{key}".encode(), digest_size=16).hexdigest()


def is_restored(headers: Sequence[tuple[str, str]], bucket: str, key: str, etag: str) -> bool:
    """Return whether `headers` say that this version of an object was restored from the trash."""
    return restore_mark(bucket, key, etag) == (NAME, _value(headers))


def has_room(headers: Sequence[tuple[str, str]]) -> bool:
    """Return whether a mark can be added to `headers`. A copy of a copy keeps the mark of its source."""
    size = sum(len(f"{name}{value}".encode()) for name, value in headers)
    return size <= OTHER_BYTES_MAX and not _value(headers)


def marked_root(headers: Sequence[tuple[str, str]], authors: Iterable[bytes], bucket: str, key: str) -> bytes | None:
    """Return the content hash in the mark among `headers`, if it is for this object of one of the `authors`."""
    value = _value(headers)
    with suppress(ValueError):
        root = bytes.fromhex(value[:64])
        if any(mark(author, bucket, key, root) == (NAME, value) for author in authors):
            return root
    return None


def _value(headers: Sequence[tuple[str, str]]) -> str:
    return next((value for name, value in headers if name.lower() == NAME), "")
