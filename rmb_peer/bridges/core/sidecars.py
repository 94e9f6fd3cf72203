"""What a bridge notes in a bucket beside its objects, as rhio does (spec bridge 10).

For the object `K` there is `.rhio/K.rhio.json` with its root hash, and `.rhio/K.rhio.bao4` with its tree of hashes when
it is larger than one group. The prefix `.rhio/` belongs to bridges as a whole; every other key belongs to its owner.
"""

import base64
import json
from dataclasses import dataclass, replace
from hashlib import blake2s
from typing import Any

from rmb_peer.bridges.core.changes import KEY_BYTES_MAX

PREFIX = ".rhio/"

OUTBOARD, META = ".rhio.bao4", ".rhio.json"
META_TYPE = (("content-type", "application/json"),)
META_BYTES_MAX = 64 * 1024
"""A larger file is no sidecar."""

SEGMENT_BYTES_MAX = 255
"""Between two slashes of a key, on servers that store objects as files."""


def outboard_key(key: str) -> str:
    """Where the tree of hashes of an object is."""
    return _beside(key, OUTBOARD)


def meta_key(key: str) -> str:
    """Where the root hash of an object is."""
    return _beside(key, META)


def former_key(key: str, ending: str) -> str | None:
    """Where older bridges put the sidecar of a key with a long last segment; None if that is where it is now."""
    name = f"{PREFIX}{key}{ending}"
    return name if len(name.encode()) <= KEY_BYTES_MAX and name != _beside(key, ending) else None


def _beside(key: str, ending: str) -> str:
    name = f"{PREFIX}{key}{ending}"
    if len(name.encode()) <= KEY_BYTES_MAX and len(name.rpartition("/")[2].encode()) <= SEGMENT_BYTES_MAX:
        return name
    return f"{PREFIX}{blake2s(key.encode()).hexdigest()}{ending}"  # a key that leaves no room for more


@dataclass(frozen=True, slots=True)
class Meta:
    """The note about one version of an object.

    Attributes:
        root: BLAKE3 hash of the content.
        size: of the content.
        key, bucket: at the author.
        is_complete: whether the object is there as a whole.
        author, signature: of the change that announced it; nothing for our own objects.
        etag: which version is described; rhio does not say it.
    """

    root: bytes
    size: int
    key: str
    bucket: str
    is_complete: bool = True
    author: bytes | None = None
    signature: bytes | None = None
    etag: str | None = None

    def to_json(self) -> bytes:
        """The file, with the fields that rhio knows first and in its order."""
        said: dict[str, Any] = {
            "hash": base64.b32encode(self.root).decode().rstrip("=").lower(),
            "size": self.size,
            "complete": self.is_complete,
            "key": self.key,
            "remote_bucket_name": self.bucket,
        }
        if self.author is not None and self.signature is not None:
            said |= {"public_key": self.author.hex(), "signature": self.signature.hex()}
        if self.etag is not None:
            said["etag"] = self.etag
        return json.dumps(said, indent=2, ensure_ascii=False).encode()

    @classmethod
    def from_json(cls, data: bytes) -> "Meta | None":
        """The note in a file; nothing when it is none."""
        try:
            said = json.loads(data)
            root = base64.b32decode(said["hash"].upper() + "=" * (-len(said["hash"]) % 8))
            meta = cls(
                root, int(said["size"]), str(said["key"]), str(said["remote_bucket_name"]), bool(said["complete"])
            )
            if "public_key" in said:
                author, signature = bytes.fromhex(said["public_key"]), bytes.fromhex(said["signature"])
                meta = replace(meta, author=author, signature=signature)
            return replace(meta, etag=said.get("etag")) if len(root) == 32 else None
        except (ValueError, KeyError, TypeError, AttributeError):
            return None
