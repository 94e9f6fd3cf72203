"""Conversion of an object's headers, metadata and tags between botocore's format and the wire format."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from rmb_peer.bridges.core import copy_marks
from rmb_peer.bridges.core.sidecars import PREFIX

Headers = tuple[tuple[str, str], ...]
"""An object's metadata as name-value pairs: `content-type` and similar headers, `x-amz-meta-…`, and `TAGS`."""

TAGS = "x-amz-tagging"
"""Name of the header that carries all of an object's tags, encoded as a URL query.

It is safe to send to subscribers without tag support, because they ignore unknown headers.
"""

DEFAULT_TYPES = ("binary/octet-stream", "application/octet-stream")
"""Content types that S3 servers report for objects that were stored without one."""

ENCRYPTIONS = ("AES256", "aws:kms", "aws:kms:dsse")

_KEPT = {
    "content-type": "ContentType",
    "content-encoding": "ContentEncoding",
    "content-language": "ContentLanguage",
    "content-disposition": "ContentDisposition",
    "cache-control": "CacheControl",
}
_META = "x-amz-meta-"
_FILE_NAME = re.compile(r';\s*filename\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^;]*))', re.IGNORECASE)


@dataclass(frozen=True)
class WriteOptions:
    """Storage options for the objects that a subscription writes; unset ones use the bucket's defaults.

    Attributes:
        storage_class: such as `STANDARD_IA`. Sidecars stay in the default class, so that they can be read.
        encryption: server-side encryption, one of `ENCRYPTIONS`.
        kms_key: ID or ARN of the key for KMS encryption.
        tags: whether the source object's tags are written.
    """

    storage_class: str | None = None
    encryption: str | None = None
    kms_key: str | None = None
    tags: bool = False

    def check(self) -> None:
        """Validate the options.

        Raises:
            ValueError: S3 would reject them.
        """
        if self.storage_class is not None and not re.fullmatch(r"[A-Za-z0-9_-]+", self.storage_class):
            raise ValueError(f"expected a storage class such as STANDARD_IA, not {self.storage_class[:80]!r}")
        if self.encryption is not None and self.encryption not in ENCRYPTIONS:
            raise ValueError(f"expected one of {', '.join(ENCRYPTIONS)} as encryption, not {self.encryption[:80]!r}")
        if self.kms_key is not None and not (self.encryption or "").startswith("aws:kms"):
            raise ValueError('a KMS key needs the encryption "aws:kms"')

    def arguments(self, key: str, headers: Headers) -> dict[str, Any]:
        """Return botocore's arguments for writing an object. Only known headers are passed on."""
        optional = {
            "StorageClass": None if key.startswith(PREFIX) else self.storage_class,
            "ServerSideEncryption": self.encryption,
            "SSEKMSKeyId": self.kms_key,
            "Tagging": dict(headers).get(TAGS) if self.tags else None,
        }
        return {
            **{_KEPT[name]: value for name, value in headers if name in _KEPT},
            **{name: value for name, value in optional.items() if value},
            "Metadata": {name.removeprefix(_META): value for name, value in headers if name.startswith(_META)},
        }


def headers_of(response: Mapping[str, Any]) -> Headers:
    """Extract an object's content headers and user metadata from a GetObject or HeadObject response."""
    kept = {name: str(response[argument]) for name, argument in _KEPT.items() if response.get(argument)}
    metadata = sorted((_META + name, value) for name, value in response.get("Metadata", {}).items())
    return tuple((name, _as_utf8(value)) for name, value in (*sorted(kept.items()), *metadata))


def portable(headers: Headers) -> Headers:
    """Return `headers` as strict servers such as Garage accept them: single spaces, and file names as in RFC 6266."""
    return tuple(
        (name, re.sub(" {2,}", " ", _ascii_disposition(value) if name == "content-disposition" else value))
        for name, value in headers
    )


def _ascii_disposition(value: str) -> str:
    def encoded(match: re.Match[str]) -> str:
        name = re.sub(r"\\(.)", r"\1", match[1]) if match[1] is not None else match[2].strip()
        return "" if "filename*" in value.lower() else f"; filename*=UTF-8''{quote(name, safe='')}"

    if value.isascii():
        return value
    return re.sub(r"[^\x00-\x7f]+", lambda match: quote(match[0]), _FILE_NAME.sub(encoded, value))


def has_headers(stored: Headers, announced: Headers, *, tags: bool) -> bool:
    """Return whether an object with the metadata `stored` has the metadata `announced`; its tags only with `tags`.

    A default type equals none: servers add or drop it, and a stored change may lack it.
    A copy's own mark is no difference, and neither is the `portable` spelling.
    """
    return any(_are_equal(stored, spelling, tags=tags) for spelling in {announced, portable(announced)})


def _are_equal(stored: Headers, announced: Headers, *, tags: bool) -> bool:
    differences = _compared(stored) ^ {header for header in _compared(announced) if header[0] != TAGS or tags}
    differences -= {header for header in stored if header[0].lower() == copy_marks.NAME}
    return not differences or any(differences == {("content-type", default)} for default in DEFAULT_TYPES)


def lacks_headers(stored: Headers, announced: Headers, *, tags: bool) -> bool:
    """Return whether some of the metadata `announced` is certainly not in `stored`; its tags count only with `tags`.

    Servers and other programs add metadata. Servers also respell names, default types and values outside ASCII.
    """

    def items(headers: Headers) -> set[tuple[str, str]]:
        return {
            (name.lower(), one)
            for name, value in _compared(headers)
            for one in (value.split("&") if name == TAGS else [value])
        }

    return any(
        tags if name == TAGS else name.startswith((_META, *_KEPT))
        for name, value in items(announced) - items(stored)
        if value.isascii()
        and not items(portable(((name, value),))) <= items(stored)
        and value not in ("", *DEFAULT_TYPES)
    )


def _compared(headers: Headers) -> set[tuple[str, str]]:
    """Return the headers without the encoding `aws-chunked`. It describes the upload, and only some servers keep it."""
    listed = dict(headers).get("content-encoding", "").split(",")
    encodings = ",".join(one for one in map(str.strip, listed) if one != "aws-chunked")
    others = {header for header in headers if header[0] != "content-encoding"}
    return others | {("content-encoding", encodings)} if encodings else others


def tags_header(tags: Iterable[Mapping[str, str]]) -> Headers:
    """Convert an object's tags (the `TagSet` of S3's GetObjectTagging) to a tuple with one `x-amz-tagging` header, or
    to an empty tuple if there are no tags.
    """
    query = urlencode(sorted((tag["Key"], tag["Value"]) for tag in tags), quote_via=quote)
    return ((TAGS, query),) if query else ()


def _as_utf8(value: str) -> str:
    """Decode a header value as UTF-8 if possible. Python reads headers as Latin-1, but botocore writes UTF-8."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value
