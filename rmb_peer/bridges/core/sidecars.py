"""Names and format of the rhio-compatible sidecar files that a bridge stores in a bucket (spec bridge 10).

For the object `K`, `.rhio/K.rhio.json` holds its root hash, and `.rhio/K.rhio.bao4` its outboard (hash tree) if the
object is larger than one chunk group. The prefix `.rhio/` is reserved for bridges; all other keys belong to the user.
"""

import base64
import json
from dataclasses import dataclass, replace
from hashlib import blake2s
from typing import Any

from rmb_peer.bridges.core.changes import KEY_BYTES_MAX

PREFIX = ".rhio/"

OUTBOARD = ".rhio.bao4"
META = ".rhio.json"
META_TYPE = (("content-type", "application/json"),)
META_BYTES_MAX = 64 * 1024
"""Maximum size of the JSON file (sidecar) that describes an object; a larger file is not treated as one."""

SEGMENT_BYTES_MAX = 255
"""Maximum length of one path segment of a key, on servers that store objects as files."""


def outboard_key(key: str) -> str:
    """Return the key of the sidecar that holds an object's outboard (hash tree)."""
    return _sidecar_key(key, OUTBOARD)


def meta_key(key: str) -> str:
    """Return the S3 key of the JSON file (sidecar) that holds the BLAKE3 hash and metadata of the object `key`."""
    return _sidecar_key(key, META)


def former_key(key: str, ending: str) -> str | None:
    """Return the unshortened S3 key, under which a bucket may still have an object's hash file (sidecar).

    `ending` is the suffix of the sidecar's name. Return `None` if the old key equals the current one or is too long for
    S3. The two keys differ only for objects with a long last path segment.
    """
    name = f"{PREFIX}{key}{ending}"
    return name if len(name.encode()) <= KEY_BYTES_MAX and name != _sidecar_key(key, ending) else None


def _sidecar_key(key: str, ending: str) -> str:
    name = f"{PREFIX}{key}{ending}"
    if len(name.encode()) <= KEY_BYTES_MAX and len(name.rpartition("/")[2].encode()) <= SEGMENT_BYTES_MAX:
        return name
    return f"{PREFIX}{blake2s(key.encode()).hexdigest()}{ending}"  # the key is too long to extend


@dataclass(frozen=True, slots=True)
class Meta:
    """The contents of the JSON file (sidecar) that a bridge stores in a bucket to describe one version of an object.

    Attributes:
        root: BLAKE3 hash of the content.
        size: object size in bytes.
        key, bucket: the object's location at the publisher.
        is_complete: whether the object is completely stored.
        author, signature: the publisher's key and its signature on the announcement of this version; `None` for objects
            published here.
        etag: the ETag of the described version; rhio, another bridge implementation, does not write it.
        is_owned: whether the copy follows its source; false once it was kept after a deletion there. Publishers and
            releases before 0.6.0 do not write it.
    """

    root: bytes
    size: int
    key: str
    bucket: str
    is_complete: bool = True
    author: bytes | None = None
    signature: bytes | None = None
    etag: str | None = None
    is_owned: bool | None = None

    def to_json(self) -> bytes:
        """Serialize the object's hash and metadata as the JSON file (sidecar) that is stored in its bucket.

        The fields of rhio, another bridge implementation, come first and in rhio's order.
        """
        document: dict[str, Any] = {
            "hash": base64.b32encode(self.root).decode().rstrip("=").lower(),
            "size": self.size,
            "complete": self.is_complete,
            "key": self.key,
            "remote_bucket_name": self.bucket,
        }
        if self.author is not None and self.signature is not None:
            document |= {"public_key": self.author.hex(), "signature": self.signature.hex()}
        if self.etag is not None:
            document["etag"] = self.etag
        if self.is_owned is not None:
            document["owned"] = self.is_owned
        return json.dumps(document, indent=2, ensure_ascii=False).encode()

    @classmethod
    def from_json(cls, data: bytes) -> "Meta | None":
        """Parse the JSON file (sidecar) with an object's hash and metadata; return `None` if it is malformed."""
        try:
            document = json.loads(data)
            root = base64.b32decode(document["hash"].upper() + "=" * (-len(document["hash"]) % 8))
            meta = cls(
                root,
                int(document["size"]),
                str(document["key"]),
                str(document["remote_bucket_name"]),
                bool(document["complete"]),
            )
            if "public_key" in document:
                author = bytes.fromhex(document["public_key"])
                signature = bytes.fromhex(document["signature"])
                meta = replace(meta, author=author, signature=signature)
            return replace(meta, etag=document.get("etag"), is_owned=document.get("owned")) if len(root) == 32 else None
        except (ValueError, KeyError, TypeError, AttributeError):
            return None
