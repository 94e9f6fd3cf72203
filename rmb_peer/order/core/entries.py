"""Encoding of ordered messages as px log entries: a label, a one-line JSON header and the payload.

A payload that is too large for one entry is sent first, in parts. The entry that follows the parts carries the
payload's BLAKE3 hash and determines the message's position in the order.
"""

from typing import NamedTuple

import orjson
from blake3 import blake3

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import MessageTooLarge

DATA_BYTES_MAX = 16 << 20
PARTS_MAX = 256
HEAD_BYTES_MAX = 16 << 10
"""Maximum size of an ordered message's JSON header in the px log.

It fits the longest group name, correlation id (`ref`) and content type (`shm`), with every character escaped.
"""

_MESSAGE = b"rmb-order/1 "
_PART = b"rmb-order-part/1 "
_NUMBER_MAX = 2**63 - 1


class Large(NamedTuple):
    """A reference to a payload that is stored in the log in several parts.

    Attributes:
        digest: the payload's BLAKE3 hash, in hex.
        size: the payload's size in bytes.
        first: the px log position (message number) from which to search for the parts.
    """

    digest: str
    size: int
    first: int


class Message(NamedTuple):
    """A message that a twin sends to a group: a named channel whose messages reach every site in the same order."""

    group: str
    twin: int
    reference: str | None
    schema: str | None
    data: bytes | Large


def encode(message: Message) -> bytes:
    """Encode an ordered message as a px log entry."""
    group, twin, reference, schema, data = message
    large, body = (list(data), b"") if isinstance(data, Large) else (None, data)
    head = {"grp": group, "src": twin, "ref": reference, "shm": schema, "large": large}
    return b"%b%b\n%b" % (_MESSAGE, orjson.dumps(head), body)


def is_labelled(entry: bytes) -> bool:
    """Return whether a px log entry starts with the prefix of ordered-list messages. The rest is not validated."""
    return entry.startswith(_MESSAGE)


def decode(entry: bytes) -> Message | None:
    """Decode a px log entry. Return `None` for a payload part, an invalid message or another program's entry."""
    if not is_labelled(entry):
        return None
    line, _, data = entry.partition(b"\n")
    if len(line) > HEAD_BYTES_MAX:
        return None
    try:
        head = orjson.loads(line[len(_MESSAGE) :])
    except orjson.JSONDecodeError:
        return None
    match head:
        case {"grp": str(group), "src": int(twin), "ref": str() | None as reference, "shm": str() | None as schema}:
            if isinstance(twin, bool) or not 0 < twin <= TWIN_ID_MAX:
                return None
            match head.get("large"):
                case None:
                    return Message(group, twin, reference, schema, data)
                case [str(digest), int(size), int(first)] if 0 < size <= DATA_BYTES_MAX and 0 < first <= _NUMBER_MAX:
                    return Message(group, twin, reference, schema, Large(digest, size, int(first)))
    return None


def split(message: Message, entry_bytes_max: int) -> tuple[list[bytes], Message]:
    """Split a payload that is too large for one px log entry into several entries.

    Return those entries, to be submitted first, and the message with its payload replaced by a reference to them. If
    the message fits into one entry, return an empty list and the unchanged message.

    Raises:
        MessageTooLarge: the message cannot be split into entries of this size.
    """
    data = message.data
    assert isinstance(data, bytes)
    if len(data) <= entry_bytes_max and len(encode(message)) <= entry_bytes_max:
        return [], message
    digest = blake3(data).hexdigest()
    head = message._replace(data=Large(digest, len(data), _NUMBER_MAX))
    if len(encode(head)) > entry_bytes_max:
        raise MessageTooLarge(f"the px member accepts at most {entry_bytes_max} bytes: raise its log.message_bytes_max")
    step = entry_bytes_max - len(_part_head(digest, DATA_BYTES_MAX))
    if len(data) > (most := min(DATA_BYTES_MAX, PARTS_MAX * step)):
        raise MessageTooLarge(f"an ordered message may have at most {most} bytes of data; this one has {len(data)}")
    return [_part_head(digest, at) + data[at : at + step] for at in range(0, len(data), step)], head


def behind_parts(message: Message, first: int) -> Message:
    """Return a copy of `message` that tells readers where to find its payload, which is split over several px log
    entries.

    `first` is the log position of the first of those entries.
    """
    assert isinstance(message.data, Large)
    return message._replace(data=message.data._replace(first=first))


class Assembly:
    """Reassembler of one large payload from the parts in px log entries.

    Parts may overlap if several senders submitted the same payload.
    """

    def __init__(self, large: Large) -> None:
        self._large = large
        self._beginning = _PART + large.digest.encode() + b" "
        self._data = bytearray()

    def add(self, entry: bytes) -> None:
        """Add the part of the payload that the px log entry `entry` holds.

        Bytes that were already collected are skipped. Entries that hold no part of this payload are ignored.
        """
        if entry.startswith(self._beginning):
            offset, _, part = entry[len(self._beginning) :].partition(b"\n")
            if offset.isdigit() and len(offset) < 10 and (at := int(offset)) <= len(self._data):
                self._data += part[len(self._data) - at : self._large.size - at]

    def data(self) -> bytes | None:
        """Return the reassembled payload, or `None` if it does not match its hash."""
        data = bytes(self._data)
        return data if blake3(data).hexdigest() == self._large.digest else None


def _part_head(digest: str, offset: int) -> bytes:
    return b"%b%b %d\n" % (_PART, digest.encode(), offset)
