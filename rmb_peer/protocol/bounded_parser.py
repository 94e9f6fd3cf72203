"""Parsing of protobuf messages from other parties, with limits that are checked first (docs/protocol/limits.md).

Two bytes on the wire can become a few hundred in memory, and the protobuf library has no limit of its own. The fields
of a large message are therefore counted on the wire. Counting allocates nothing and stops at the limit.
"""

from collections.abc import Mapping
from typing import Generic, TypeAlias, TypeVar, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message

from rmb_peer.protocol.large_fields import LENGTH, VARINT, fixed_bytes, varint_at

Parsed = TypeVar("Parsed", bound=Message)

UNCOUNTED_BYTES_MAX = 64 * 1024
"""Size up to which a message is parsed without counting. Whatever it holds, decoding it takes less than 20 MiB."""

_NOT_PACKED = (FieldDescriptor.TYPE_MESSAGE, FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES)

_Layout: TypeAlias = "dict[int, tuple[_Layout | None, str | None, bool]]"
"""For the tags of a message type that need more than counting: the layout of the value if it is a message, the field's
name if it has a limit of its own, and whether it holds packed numbers.
"""


class TooManyFields(DecodeError):
    """A message exceeds a limit of its `BoundedParser`."""


class BoundedParser(Generic[Parsed]):
    """The parser of one message type, whose memory and time are bounded by the size of the input and by its limits.

    Attributes:
        fields_max, items_max: the limits.
    """

    def __init__(
        self,
        kind: type[Parsed],
        fields_max: int,
        items_max: Mapping[str, int] | None = None,
        embedded: Mapping[str, type[Message]] | None = None,
    ) -> None:
        """Create the parser. Fields are named like `Accept.entries`.

        Args:
            kind: the message type.
            fields_max: limit on the fields at all depths. Every occurrence counts, also of an unknown or singular
                field, and so does every byte of a packed field.
            items_max: further limits on the occurrences of single length-delimited fields, in the whole message.
            embedded: the `bytes` fields that the caller will parse as messages. Their fields count too.
        """
        self._parse = kind.FromString
        self.fields_max = fields_max
        self.items_max = dict(items_max or {})
        self._embedded = embedded or {}
        self._layout = self._layout_of(cast(Descriptor, kind.DESCRIPTOR), {})

    def parse(self, data: bytes | memoryview) -> Parsed:
        """Return the message in `data`.

        Raises:
            DecodeError: it is malformed, or exceeds a limit (`TooManyFields`).
        """
        if len(data) > UNCOUNTED_BYTES_MAX:
            self.check(data)
        return self._parse(data)  # type: ignore[arg-type] # any buffer will do

    def check(self, data: bytes | memoryview) -> None:
        """Check the limits without parsing, whatever the size of `data`. Raises the errors of `parse`."""
        try:
            self._count(data, is_exact=False)
        except TooManyFields:
            self._count(data, is_exact=True)

    def _layout_of(self, message: Descriptor, known: dict[str, _Layout]) -> _Layout:
        if message.full_name in known:
            return known[message.full_name]
        layout = known[message.full_name] = {}
        for field in message.fields:
            name = f"{message.name}.{field.name}"
            inner = self._embedded[name].DESCRIPTOR if name in self._embedded else field.message_type
            rule = (
                None if inner is None else self._layout_of(cast(Descriptor, inner), known),
                name if name in self.items_max else None,
                field.is_repeated and field.type not in _NOT_PACKED,
            )
            if rule != (None, None, False):
                layout[field.number << 3 | LENGTH] = rule
        return layout

    def _count(self, data: bytes | memoryview, *, is_exact: bool) -> None:
        """Count the fields. This is one function, because a call per field would double its time.

        Unless `is_exact`, an innermost message is not read, and counts as the most fields that fit into it.
        """
        fields_left = self.fields_max
        items_left = self.items_max.copy()
        at = 0
        end = len(data)
        layout = self._layout
        outer: list[tuple[int, _Layout]] = []
        while True:
            while at + 1 < end:
                fields_left -= 1
                if fields_left < 0:
                    raise TooManyFields(f"the message has more than {self.fields_max} fields")
                tag = data[at]
                value = data[at + 1]
                if tag | value < 0x80:
                    at += 2
                elif tag & 0x87 == LENGTH and at + 2 < end and (high := data[at + 2]) < 0x80:
                    value += (high - 1) << 7
                    at += 3
                else:
                    tag, at = varint_at(data, at)
                    if tag & 7 in (VARINT, LENGTH):
                        value, at = varint_at(data, at)
                    else:
                        at += 1
                wire_type = tag & 7
                if wire_type != LENGTH:
                    if wire_type != VARINT:
                        at += fixed_bytes(wire_type) - 1
                    continue
                rule = layout.get(tag)
                if rule is not None:
                    inner, name, is_packed = rule
                    if name is not None:
                        items_left[name] -= 1
                        if items_left[name] < 0:
                            raise TooManyFields(f"the message has more than {self.items_max[name]} of {name}")
                    if is_packed:
                        fields_left -= value
                    elif inner == {} and not is_exact:
                        fields_left -= value // 2
                    elif inner is not None and at + value <= end:
                        outer.append((end, layout))
                        end = at + value
                        layout = inner
                        continue
                at += value
            if fields_left < 0:
                raise TooManyFields(f"the message has more than {self.fields_max} fields")
            if at != end:
                raise DecodeError("a field of the message is truncated")
            if not outer:
                return
            end, layout = outer.pop()


def why_unreadable(error: DecodeError, subject: str) -> str:
    """Return the error text for a message that could not be parsed. `subject` names it, such as "the response"."""
    return f"{subject} exceeds a limit: {error}" if isinstance(error, TooManyFields) else f"{subject} is malformed"
