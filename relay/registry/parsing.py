"""Parses the bodies, paths and queries of requests to the registry's REST API."""

import asyncio
from collections import Counter
from collections.abc import Collection
from typing import Any

import orjson
from aiohttp import hdrs, web

from relay.limits.client_address import site_of
from relay.registry.responses import (
    Rejected,
)
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin_record import VERSION_MAX, SignedTwin, integer_field
from rmb_peer.registry.claim import Claim
from rmb_peer.registry.credentials import NAME_ADVICE
from rmb_peer.registry.read_limits import VALUES_MAX, has_too_many_values

BODY_BYTES_MAX = 16 * 1024
"""Maximum size of the body of a registry request.

A twin record that lists four relays with names of the maximum length is about 1.5 KiB, plus whitespace.
"""

BODY_WAIT_S_MAX = 10.0
"""Seconds within which the body of a registry request must arrive; otherwise the response is a 408."""

IDS_MAX = 100
"""Maximum number of twins in an `ids=` list: a URL of about 1 KiB, which every proxy accepts."""

UNFINISHED_BYTES_MAX = 32 * 1024 * 1024
ADDRESS_BYTES_MAX = 4 * 1024 * 1024
"""Maximum total size of the bodies that a process is reading, and of those from one address.

A body of up to `BODY_BYTES_MAX` is always read, so that large ones cannot keep sites from joining.
"""

_NAMES_SHOWN_MAX = 5
_unfinished_bytes = Counter[str]()


async def read_json(request: web.Request, bytes_max: int = BODY_BYTES_MAX) -> Any:
    """Read and parse a JSON request body, enforcing the size limit regardless of the request's headers."""
    if request.headers.get(hdrs.CONTENT_ENCODING, "identity").lower() != "identity":
        raise BadRequest("the body must not be compressed: send it without Content-Encoding")
    body = bytearray()
    address = site_of(request.remote or "")
    try:
        async with asyncio.timeout(BODY_WAIT_S_MAX):
            while piece := await request.content.readany():
                body += piece
                _unfinished_bytes[address] += len(piece)
                if len(body) > bytes_max:
                    raise Rejected(413, f"the body is longer than {bytes_max} bytes")
                if len(body) > BODY_BYTES_MAX and (
                    _unfinished_bytes[address] > ADDRESS_BYTES_MAX or _unfinished_bytes.total() > UNFINISHED_BYTES_MAX
                ):
                    raise Rejected(429, "too many large requests at once: try again in 1 s", {"Retry-After": "1"})
    except TimeoutError:
        raise Rejected(408, f"the body did not arrive within {BODY_WAIT_S_MAX:g} s") from None
    except OSError:
        raise BadRequest("the connection ended before the body was complete") from None
    finally:
        _unfinished_bytes[address] -= len(body)
        if not _unfinished_bytes[address]:
            del _unfinished_bytes[address]
    if has_too_many_values(body):
        raise Rejected(413, f"the body has more than {VALUES_MAX} values")
    try:
        return orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise BadRequest(f"the body is not JSON: {error}") from None


def parse_twin_id(text: str) -> int:
    """Parse a twin id, or raise `BadRequest`."""
    if not (text.isascii() and text.isdigit()) or len(text) > 10 or not 1 <= int(text) <= TWIN_ID_MAX:
        raise BadRequest(f"{text[:20]!r} is not a twin id: expected a number from 1 to {TWIN_ID_MAX}")
    return int(text)


def parse_ids(text: str) -> list[int]:
    """Parse twin ids that are separated by commas, or raise `BadRequest`."""
    parts = text.split(",", IDS_MAX)
    if len(parts) > IDS_MAX:
        raise BadRequest(f"`ids` may name at most {IDS_MAX} twins")
    return [parse_twin_id(part) for part in parts]


def query_number(request: web.Request, name: str, default: int, least: int, most: int) -> int:
    """Return a query parameter that must be a number from `least` to `most`, or raise `BadRequest`."""
    text = request.query.get(name, str(default))
    if not (text.isascii() and text.isdigit()) or len(text) > 16 or not least <= int(text) <= most:
        raise BadRequest(f"`{name}` must be a number from {least} to {most}")
    return int(text)


async def read_claim(request: web.Request, audiences: Collection[str], shown: Collection[str]) -> Claim:
    """Read and verify a claim that is made out to one of `audiences`. An error lists the names in `shown`."""
    claim = Claim.from_json(await read_json(request))
    if claim.audience not in audiences:
        names = ", ".join(sorted(shown)[:_NAMES_SHOWN_MAX]) or "no name at all"
        raise Rejected(403, f"the claim is made out to another registry; this one is known as {names}. {NAME_ADVICE}")
    claim.verify()
    return claim


async def read_record(request: web.Request, twin_id: int) -> tuple[SignedTwin, int | None]:
    """Read a twin's record, without verifying it, and the version that it follows, if the request states one."""
    record = SignedTwin.from_json(body := await read_json(request))
    if record.twin.id != twin_id:
        raise BadRequest(f"the record has id {record.twin.id}, and the path names {twin_id}: make them equal")
    return record, integer_field(body, "follows", VERSION_MAX) if "follows" in body else None


async def read_name(request: web.Request, twin_id: int) -> SignedName:
    """Read a twin's signed name, without verifying it."""
    signed = SignedName.from_json(await read_json(request))
    if signed.twin_id != twin_id:
        raise BadRequest(f"the name has id {signed.twin_id}, and the path names {twin_id}: make them equal")
    return signed
