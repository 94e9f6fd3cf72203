"""The JSON codec for ordered lists, used by programs and the gateway (schemas/ordered_*.schema.json)."""

import re
from typing import Any, NamedTuple

import orjson

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.codec import base64_text, json_fields, lenient_json, plain_json, short_form
from rmb_peer.queues.codec.oversized import oversized

API_VERSION = 1
DEFAULT_GROUP = "default"
GROUPS_MAX = 64
"""Maximum number of ordered lists that one gateway receives; each belongs to one named group of gateways."""

TEXT_CHARS_MAX = 1024
"""Maximum length of two text fields of an ordered-list message: the id that its sender chose (`ref`) and its content
type (`shm`).

Both are copied to every gateway that receives the list.
"""

GONE = 410
"""Error code of the notice about lost messages that a gateway pushes to an ordered list.

Either the list has missed messages, or the px log has lost messages that the list had already received.
"""

_GROUP = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")


class TooLarge(BadRequest):
    """A program pushed an entry that is too large to be read."""

    code = 413


class OrderedRequest(NamedTuple):
    """A message that a program submits to an ordered list.

    Attributes:
        reference: the sender's own id, included in the acknowledgement and in every gateway's list.
        group: the group whose lists receive the message.
        data: the payload.
        schema: the payload's content type.
        reply_to: the list for the gateway's acknowledgement or error, if the program wants one.
    """

    reference: str | None
    group: str
    data: bytes
    schema: str | None
    reply_to: str | None


class OrderedEntry(NamedTuple):
    """A message in a group's ordered list, or the acknowledgement that its sender gets, which has the same format.

    See schemas/ordered_message.schema.json for the fields.
    """

    reference: str | None
    group: str
    source: str = ""
    number: int | None = None
    data: bytes | None = None
    schema: str | None = None
    now_s: int = 0
    error: tuple[int, str] | None = None
    missed: tuple[int, int] | None = None
    member: str | None = None


def check_group(name: str) -> str:
    """Validate the name of a group of gateways that share an ordered list, and return the name.

    Raises:
        BadRequest: the name is invalid.
    """
    if not _GROUP.fullmatch(name):
        raise BadRequest(f"{name[:40]!a} is not a valid group name: use up to 128 letters, digits, _ . and -")
    return name


def read_request(raw: bytes) -> OrderedRequest:
    """Parse a message pushed to `msgbus.system.ordered`.

    Raises:
        BadRequest: the message is invalid; the error names the field.
    """
    try:
        return _request(short_form.long_form(json_fields.object_of(raw), raw))
    except BadRequest:
        if left := oversized(raw):
            raise TooLarge(left.text) from None
        fields = lenient_json.object_of(raw)
        if fields is None:
            raise
    return _request(lenient_json.ordered_fields(short_form.long_form(fields, raw)))


def salvage_request(raw: bytes) -> OrderedRequest:
    """Recover enough of an invalid ordered-list message to send its sender an error.

    Three fields are recovered: the sender's id for the message (`ref`), the group's name (`grp`) and the reply list
    (`ret`).
    """
    fields = left.fields if (left := oversized(raw)) else lenient_json.object_of(raw)
    reference, group, reply_to = (
        lenient_json.find_text(raw, name) if fields is None else lenient_json.readable(fields.get(name))
        for name in ("ref", "grp", "ret")
    )
    return OrderedRequest(
        json_fields.returnable(reference), group or "", b"", None, None if _is_own(reply_to) else reply_to
    )


def write_request(request: OrderedRequest) -> bytes:
    """Serialise a request as the JSON that a program pushes to `msgbus.system.ordered`."""
    reference, group, data, schema, reply_to = request
    fields = {"ver": API_VERSION, "ref": reference, "grp": group, "dat": base64_text.encode(data)}
    return orjson.dumps(fields | {"shm": schema, "ret": reply_to})


def write_entry(entry: OrderedEntry) -> bytes:
    """Serialise an ordered-list message, or the acknowledgement to its sender, as the JSON that a gateway pushes."""
    message = orjson.dumps(
        {
            "ver": API_VERSION,
            "ref": entry.reference,
            "grp": entry.group,
            "src": entry.source,
            "num": entry.number,
            "dat": None if entry.data is None else base64_text.encode(entry.data),
            "shm": entry.schema,
            "now": entry.now_s,
            "err": None if entry.error is None else {"code": entry.error[0], "message": entry.error[1]},
            "missed": entry.missed,
            "member": entry.member,
        }
    )
    return plain_json.with_declared_json(message, entry.data, entry.schema)


def read_entry(raw: bytes) -> OrderedEntry:
    """Parse an ordered-list message, or the acknowledgement to its sender, from the JSON that a gateway pushed.

    Raises:
        BadRequest: the entry is malformed.
    """
    fields = json_fields.object_of(raw)
    missed = None
    match fields.get("missed"):
        case [int(first), int(last)]:
            missed = (first, last)
    return OrderedEntry(
        reference=json_fields.optional_text(fields, "ref"),
        group=json_fields.text(fields, "grp"),
        source=json_fields.text(fields, "src"),
        number=None if fields.get("num") is None else json_fields.integer(fields, "num", json_fields.U64_MAX),
        data=None if fields.get("dat") is None else json_fields.payload(fields),
        schema=json_fields.optional_text(fields, "shm"),
        now_s=json_fields.integer(fields, "now", json_fields.U64_MAX),
        error=json_fields.error_of(fields),
        missed=missed,
        member=json_fields.optional_text(fields, "member"),
    )


def _request(fields: dict[str, Any]) -> OrderedRequest:
    group = json_fields.optional_text(fields, "grp")
    reply_to = json_fields.optional_text(fields, "ret")
    if _is_own(reply_to):
        raise BadRequest("`ret` must not name a queue of the gateway itself")
    return OrderedRequest(
        reference=_short_text(fields, "ref"),
        group=DEFAULT_GROUP if group is None else check_group(group),
        data=json_fields.payload(fields),
        schema=_short_text(fields, "shm"),
        reply_to=reply_to,
    )


def _short_text(fields: dict[str, Any], name: str) -> str | None:
    text = json_fields.optional_text(fields, name)
    if text is not None and len(text) > TEXT_CHARS_MAX:
        raise BadRequest(f"`{name}` may have at most {TEXT_CHARS_MAX} characters")
    return text


def _is_own(name: str | None) -> bool:
    return name is not None and name.startswith((keys.OWN_PREFIX, keys.SYSTEM_PREFIX))
