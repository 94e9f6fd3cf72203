"""Validation of a large JSON value in short steps. No I/O.

A parser holds the GIL, and needs up to a second for 4 MiB. So the text is cut at commas outside strings. Each piece is
completed with the brackets that are open at its ends, and parsed alone.
"""

import asyncio
import re
from itertools import islice

import orjson

STEP_BYTES = 16 * 1024
"""Bytes that are read in one step, which takes a few milliseconds at most."""

ALL_BUT_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))

_BRACKET = re.compile(rb"[][{}]")
_CLOSING = bytes.maketrans(b"[{", b"]}")
_SPACE = re.compile(rb"[ \t\r\n]*")
_SCALAR = re.compile(rb"[-+.0-9a-zE]*")


class TooDeep(ValueError):
    """A value has too many levels of nesting."""


async def value_end(text: bytes, begin: int, depth_max: int) -> int:
    """Return the position after the JSON value at `begin`.

    Raises:
        ValueError: there is no valid value, or (`TooDeep`) it has more than `depth_max` levels.
    """
    at = checked = _after(_SPACE, text, begin)
    first = text[at : at + 1]
    head = b""
    is_in_string = False
    opened = bytearray()
    end = None if first in b'[{"' else _after(_SCALAR, text, at)
    if first == b'"':
        at = at + 1
        is_in_string = True
    while end is None:
        await asyncio.sleep(0)
        outline, is_in_string = _outline(text[at : at + STEP_BYTES], is_in_string)
        if not outline:
            raise ValueError("the value is incomplete")
        if (comma := outline.rfind(b",")) > 0:
            outline = outline[:comma]
            is_in_string = False
        if (last := outline.find(b'"') if first == b'"' else _follow(outline, opened, depth_max)) >= 0:
            end = at + last + 1
        at += len(outline)
        if end is None and comma > 0:
            item = b",0" if opened.endswith(b"[") else b',"":0'
            orjson.loads(b"".join((head, text[checked:at], item, opened[::-1].translate(_CLOSING))))
            checked = at
            head = bytes(opened).replace(b"{", b'{"":') + b"0"
    orjson.loads(head + text[checked:end])
    return end


def without_escaped_quotes(text: bytes) -> bytes:
    """Overwrite escaped backslashes and quotes, so that each remaining quote begins or ends a string."""
    return text.replace(b"\\\\", b"__").replace(b'\\"', b"__")


def _after(pattern: re.Pattern[bytes], text: bytes, at: int) -> int:
    found = pattern.match(text, at)
    return found.end() if found else at


def _outline(piece: bytes, is_in_string: bool) -> tuple[bytes, bool]:
    """Blank the strings in a piece, and return whether it ends in one. Half an escape is left to the next piece."""
    parts = without_escaped_quotes(piece).removesuffix(b"\\").split(b'"')
    strings = slice(0 if is_in_string else 1, None, 2)
    parts[strings] = map(bytes, map(len, parts[strings]))
    return b'"'.join(parts), is_in_string == bool(len(parts) % 2)


def _follow(outline: bytes, opened: bytearray, depth_max: int) -> int:
    """Update the stack of open brackets. Return the position of the bracket that empties it, or -1."""
    for number, bracket in enumerate(outline.translate(None, ALL_BUT_BRACKETS)):
        if bracket in b"[{":
            opened.append(bracket)
            if len(opened) > depth_max:
                raise TooDeep
        else:
            opened.pop()
            if not opened:
                return next(islice(_BRACKET.finditer(outline), number, None)).start()
    return -1
