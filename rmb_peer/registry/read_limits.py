"""The limits on what is read from a relay. Gateways, other relays and partners all read through this module."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import aiohttp
import orjson

from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.network.failures import unexpected
from rmb_peer.runtime.token_bucket import Bucket, Rate

VALUES_MAX = 200_000
"""Maximum number of values in a JSON text. Each takes up to 100 bytes when parsed, however short it is."""

ITEMS_MAX = 2000
"""Maximum length of a list in a response: twice that of the longest page that a relay serves."""

DIGESTS_MAX = 50_000
"""Maximum number of channels whose digests a relay lists."""

FEED_CHARS_MAX = 256

REQUEST_BYTES = 16 * 1024
"""What a request costs at least in a `PageBudget`."""

RELAY_READS = Rate(512 * 1024, 32 * 1024 * 1024)
"""The bytes of pages per second that are read from one relay of the own network."""


class PageBudget:
    """Limits the rate at which one source's pages are read. Pages that fail count too."""

    def __init__(self, rate: Rate | None = None) -> None:
        """The default `rate` is `RELAY_READS`."""
        self._bucket = Bucket(rate or RELAY_READS)

    async def start_request(self) -> None:
        """Wait until the earlier responses are paid for."""
        if wait_s := self._bucket.wait_s(0, time.monotonic()):
            await asyncio.sleep(wait_s)
        self._bucket.spend(REQUEST_BYTES, time.monotonic())

    def count_response(self, size_bytes: int) -> None:
        """Pay for the part of a response that `start_request` has not covered."""
        self._bucket.spend(max(0, size_bytes - REQUEST_BYTES), time.monotonic())


async def read_body(response: aiohttp.ClientResponse, source: str, bytes_max: int, budget: PageBudget | None) -> bytes:
    """Return the body of a response, or raise `RegistryUnavailable` as soon as it is too long."""
    body = bytearray()
    try:
        while piece := await response.content.readany():
            body += piece
            if len(body) > bytes_max:
                raise RegistryUnavailable(f"{source} sent more than {bytes_max} bytes")
    finally:
        if budget is not None:
            budget.count_response(len(body))
    return bytes(body)


def has_too_many_values(text: bytes | bytearray) -> bool:
    """Return whether a JSON text may exceed `VALUES_MAX`, without parsing it."""
    return sum(map(text.count, b",[{")) > VALUES_MAX


def parse_body(body: bytes, source: str) -> Any:
    """Parse the body of a response; `None` if it is not JSON. Raise `RegistryUnavailable` if it exceeds a count."""
    if has_too_many_values(body):
        raise RegistryUnavailable(f"{source} sent more than {VALUES_MAX} values")
    try:
        page = orjson.loads(body)
    except orjson.JSONDecodeError:
        return None
    match page:
        case dict() if any(isinstance(value, list) and len(value) > ITEMS_MAX for value in page.values()):
            raise RegistryUnavailable(f"{source} sent a list of more than {ITEMS_MAX} items")
        case {"digests": dict(digests)} if len(digests) > DIGESTS_MAX:
            raise RegistryUnavailable(f"{source} sent more than {DIGESTS_MAX} digests")
        case {"feed": str(feed)} if len(feed) > FEED_CHARS_MAX:
            raise RegistryUnavailable(f"{source} sent a feed name of more than {FEED_CHARS_MAX} characters")
    return page


@contextmanager
def failing_alone(source: str) -> Iterator[None]:
    """Turn an unexpected exception into `RegistryUnavailable`, so that only the link with `source` fails."""
    try:
        yield
    except (RegistryUnavailable, RegistryRefused):
        raise
    except Exception as error:
        raise RegistryUnavailable(f"{source} cannot be used: {unexpected(error)}") from error
