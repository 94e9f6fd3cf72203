"""Rules for replicating NATS KV buckets and object stores: which `Nats-…` headers the target stream may act on, and how
an object's metadata refers to its chunks.

The publisher is untrusted. So `Nats-Rollup`, which purges earlier messages, is applied only to the message's own
subject, and only for KV and object subjects.
"""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from rmb_peer.bridges.core.headers import Headers, value_of
from rmb_peer.bridges.core.subjects import ONE, REST, covers, matches
from rmb_peer.bridges.core.transforms import function_result

ROLLUP = b"Nats-Rollup"
TTL = b"Nats-TTL"
MARKER = b"Nats-Marker-Reason"

_ENABLED_BY = {ROLLUP: "allow_rollup_hdrs", TTL: "allow_msg_ttl", b"Nats-Schedule": "allow_msg_schedules"}
_OBJECT_INFO = re.compile(r"\$O\.[\w-]+\.M\.[\w=-]+", re.ASCII)
_NUID = re.compile(r"[\w-]{1,64}", re.ASCII)
_REASON = re.compile(rb"[A-Za-z]{1,32}")
_DURATION_PART = re.compile(rb"(\d{1,10}(?:\.\d{1,9})?)(h|ms|m|s)")
_UNIT_S = {b"h": 3600, b"m": 60, b"s": 1, b"ms": 0.001}
_TTL_S_MAX = 100 * 365 * 86400


class ObjectInfo(NamedTuple):
    """The fields of a NATS object's metadata that identify its chunks and mark its deletion."""

    nuid: str
    is_deleted: bool


def keeps_subjects(config: Mapping[str, Any]) -> bool:
    """Return whether a stream's messages can be looked up later, by the subjects on which they were published."""
    return config["retention"] == "limits" and not config.get("subject_transform")


def stored_subject(config: Mapping[str, Any], subject: str) -> str | None:
    """Return the subject under which a stream stores `subject`; `None` if that cannot be predicted."""
    transform = config.get("subject_transform") or {}
    source = transform.get("src") or REST
    if not transform.get("dest") or not matches(source, subject):
        return subject
    pattern = source.split(".")
    tokens = subject.split(".", len(pattern) - 1)
    wild = [token for want, token in zip(pattern, tokens, strict=True) if want == ONE]
    values = {REST: tokens[-1]} | {f"${number}": token for number, token in enumerate(wild, 1)}
    stored = []
    for token in transform["dest"].replace(" ", "").split("."):
        result = function_result(token, subject, wild) if "{{" in token else values.get(token, token)
        if result is None:
            return None
        stored.append(result)
    return ".".join(stored)


def is_kv_stream(name: str) -> bool:
    """Return whether NATS clients treat the stream with this name as a KV bucket."""
    return name.startswith("KV_")


def is_object_stream(name: str) -> bool:
    """Return whether NATS clients treat the stream with this name as an object store."""
    return name.startswith("OBJ_")


def store_prefix(stream: str) -> str:
    """Return the first two tokens of the subjects of a KV bucket's or an object store's stream."""
    return f"{'$KV' if is_kv_stream(stream) else '$O'}.{stream.partition('_')[2]}"


def is_whole_object_store(stream: str, filters: Iterable[str]) -> bool:
    """Return whether `stream` is an object store, and one of `filters` selects all its metadata and chunks."""
    return is_object_stream(stream) and any(covers(filter_, f"{store_prefix(stream)}.>") for filter_ in filters)


def is_object_info(subject: str) -> bool:
    """Return whether this is the metadata subject of an object in a NATS object store."""
    return subject.startswith("$O.") and _OBJECT_INFO.fullmatch(subject) is not None


def allows_rollup(config: Mapping[str, Any]) -> bool:
    """Return whether the `Nats-Rollup` header, which purges earlier messages, can be used in a stream.

    The stream's configuration must permit the header. It must also have no subject transform, which could redirect the
    purge to another subject.
    """
    return bool(config.get("allow_rollup_hdrs")) and not config.get("subject_transform")


def control_headers(subject: str, headers: Headers, config: Mapping[str, Any]) -> Headers:
    """Return the headers of a KV or object store message that should take effect in the target stream.

    The candidates are `Nats-Rollup`, `Nats-TTL` and the reason of a delete marker. `config` is the target stream's
    configuration; headers that it does not support are left out.

    Put the result before all other headers. Some servers look only at the first occurrence of a header's name in the
    header block.
    """
    is_key = subject.startswith("$KV.")
    if not headers or not (is_key or is_object_info(subject)):
        return ()
    control = []
    if value_of(headers, ROLLUP) == b"sub" and allows_rollup(config):
        control.append((ROLLUP, b"sub"))
    if is_key and config.get("allow_msg_ttl") and (ttl_s := _ttl_s(value_of(headers, TTL) or b"")):
        control.append((TTL, b"%ds" % ttl_s))
    if is_key and _REASON.fullmatch(reason := value_of(headers, MARKER) or b""):
        control.append((MARKER, reason))
    return tuple(control)


def ignored_header(headers: Headers, control: Headers, config: Mapping[str, Any]) -> bytes | None:
    """Return the name of a header that the target stream is configured to obey, but that `control` leaves out."""
    for name, setting in _ENABLED_BY.items():
        if config.get(setting) and value_of(headers, name) and not value_of(control, name):
            return name
    return None


def _ttl_s(value: bytes) -> int:
    """Parse a `Nats-TTL` value into whole seconds; return 0 for `never` and for values that the server rejects."""
    if len(value) > 64:
        return 0
    if value.isdigit():
        value += b"s"
    if _DURATION_PART.sub(b"", value):
        return 0
    seconds = sum(float(number) * _UNIT_S[unit] for number, unit in _DURATION_PART.findall(value))
    return min(int(seconds), _TTL_S_MAX)


def object_info(payload: bytes) -> ObjectInfo | None:
    """Parse a NATS object's JSON metadata; return `None` if it is malformed.

    That includes a chunk id (`nuid`) that is not a single subject token without wildcards.
    """
    try:
        info = json.loads(payload)
    except (ValueError, RecursionError):
        return None
    if not isinstance(info, dict) or not isinstance(nuid := info.get("nuid"), str) or not _NUID.fullmatch(nuid):
        return None
    return ObjectInfo(nuid, info.get("deleted") is True)


def chunk_count(payload: bytes) -> int:
    """Return the number of chunks that an object's metadata states, or 0. `object_info` must have accepted it."""
    return count if isinstance(count := json.loads(payload).get("chunks"), int) else 0


def bucket_prefix(info_subject: str) -> str:
    """Return `$O.<bucket>`, the subject prefix of a NATS object store, given the subject of an object's metadata in
    that store.
    """
    return info_subject.rsplit(".", 2)[0]
