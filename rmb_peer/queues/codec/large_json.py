"""Chunked decoding and encoding of the base64 payload (`dat`) of large messages, so as not to block the event loop.

A thread would not help, because base64 and JSON hold the GIL: 16 MiB of JSON take 50 ms. A message is therefore split
into small JSON with an empty `dat`, and the base64 text, which is processed in chunks. Messages that cannot be split
are parsed whole.
"""

import asyncio
import binascii
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple, TypeVar

import orjson
import pybase64

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.queues.codec import base64_text
from rmb_peer.queues.codec.json_scan import value_end
from rmb_peer.queues.codec.ordered_messages import OrderedRequest
from rmb_peer.queues.codec.short_form import is_short
from rmb_peer.queues.codec.topic_messages import NewPublication

Parsed = TypeVar("Parsed", NewPublication, OrderedRequest)

PIECE_TEXT_BYTES = 1024 * 1024
"""Bytes of a large payload's base64 text that are processed in one step, which takes about a millisecond.

It is a multiple of 4, so each piece can be decoded separately.
"""

PIECE_BYTES = PIECE_TEXT_BYTES // 4 * 3

_DAT = re.compile(rb'"dat"[ \t\r\n]*:[ \t\r\n]*"')
_JSON = re.compile(rb'"json"[ \t\r\n]*:')
_DEPTH_MAX = 512
_EMPTY_DAT = b'"dat":""'
OTHER_FIELDS_BYTES_MAX = 128 * 1024
"""Maximum bytes of a large JSON message outside its payload (`dat`); enough for ten thousand destinations.

If a message has more, its payload is not split off for decoding in chunks.
"""


class LightMessage(NamedTuple):
    """A large JSON message, split into its base64 payload and the rest.

    Attributes:
        light: the JSON with an empty payload field (`dat`).
        text: a zero-copy view of the base64 payload.
    """

    light: bytes
    text: memoryview

    @property
    def payload_bytes(self) -> int:
        """The decoded size of the payload, assuming valid base64."""
        padding = bytes(self.text[-2:]).count(b"=")
        return (len(self.text) - padding) * 3 // 4

    def decoded(self, into: bytearray) -> Iterator[None]:
        """Decode the base64 payload chunk by chunk, and append the bytes to the empty buffer `into`.

        It yields between chunks, so that the caller can let other tasks run.

        Raises:
            ValueError: the text is not valid base64.
        """
        text = self.text
        last = max(0, len(text) - 1) // PIECE_TEXT_BYTES * PIECE_TEXT_BYTES
        try:
            for begin in range(0, last, PIECE_TEXT_BYTES):
                piece = pybase64.b64decode(text[begin : begin + PIECE_TEXT_BYTES], validate=True)
                if len(piece) != PIECE_BYTES:
                    raise ValueError("has invalid characters, misplaced padding or an invalid length")
                into += piece
                yield
        except binascii.Error:
            raise ValueError("has invalid characters, misplaced padding or an invalid length") from None
        try:
            into += base64_text.decode(str(text[last:], "utf-8"))
        except UnicodeDecodeError:
            raise ValueError("contains a character that is not in the standard alphabet") from None

    def tidied(self) -> "LightMessage":
        """Return a copy whose payload text is normalised to standard base64 by `base64_text.tidied`."""
        return self._replace(text=memoryview(base64_text.tidied(bytes(self.text))))


def cut_dat(raw: bytes) -> LightMessage | None:
    """Split a JSON message into its base64 payload (`dat`) and the remaining JSON, without parsing it.

    Return `None` if that cannot be done safely, for example if `dat` occurs twice or may be part of a `json` field. A
    `dat` inside a string is not matched, because its quotes would be escaped.

    The caller must still validate the remaining JSON by parsing it. If the only `dat` was in a nested object, the
    parser then reports the field as missing.
    """
    name = raw.find(b'"dat"', 0, OTHER_FIELDS_BYTES_MAX)
    found = None if name < 0 else _DAT.match(raw, name)
    if found is None:
        return None
    begin = found.end()
    end = raw.find(b'"', begin)
    if end < 0 or len(raw) - (end - begin) > OTHER_FIELDS_BYTES_MAX or raw.find(b"\\", begin, end) >= 0:
        return None
    light = raw[:begin] + raw[end:]
    if light.count(b'"dat"') != 1 or b"\\u" in light or _JSON.search(light):
        return None
    return LightMessage(light, memoryview(raw)[begin:end])


async def cut_json(raw: bytes) -> LightMessage | None:
    """Like `cut_dat`, for a message with the field `json`, which is validated in steps.

    If that is the payload, it is `null` in the remaining JSON.
    """
    if (found := _JSON.search(raw)) is None:
        return None
    try:
        orjson.loads(raw[: found.end()] + b"0}")  # fails unless the field belongs to the outermost object
        end = await value_end(raw, found.end(), _DEPTH_MAX)
        others = orjson.loads(without := b'%b"":0%b' % (raw[: found.start()], raw[end:]))
    except ValueError:
        return None
    if "json" in others or others.get("") != 0:
        return None
    if not is_short(others | {"json": None}):
        return cut_dat(without) if "ver" in others else None
    payload = raw[found.end() : end].lstrip()
    return LightMessage(b"%bnull%b" % (raw[: found.end()], raw[end:]), memoryview(pybase64.b64encode(payload)))


async def read_in_steps(read: Callable[[bytes], Parsed], raw: bytes) -> Parsed:
    """Return `read(raw)`, but let other tasks run while a large, valid payload is converted."""
    if len(raw) > LARGE_BYTES and (message := cut_dat(raw) or await cut_json(raw)):
        await asyncio.sleep(0)
        with suppress(ValueError, BadRequest):
            for _ in message.decoded(data := bytearray()):
                await asyncio.sleep(0)
            return read(message.light)._replace(data=bytes(data))
    return read(raw)


def encoded(payload: bytes | memoryview) -> Iterator[bytes]:
    """Yield the base64 encoding of a payload in chunks."""
    view = memoryview(payload)
    for begin in range(0, len(view), PIECE_BYTES):
        yield pybase64.b64encode(view[begin : begin + PIECE_BYTES])


def with_dat(light: bytes, pieces: list[bytes]) -> bytes:
    """Insert a base64 payload into the empty payload field (`dat`) of a JSON message. Intended to run in a thread.

    Args:
        light: the JSON without payload, as built by the module `messages`. Quotes inside strings are escaped, so the
            first empty `dat` is the field.
        pieces: the base64 text in chunks, as yielded by `encoded`.
    """
    head, _, tail = light.partition(_EMPTY_DAT)
    return b"".join((head, _EMPTY_DAT[:-1], *pieces, b'"', tail))
