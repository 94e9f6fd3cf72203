"""Fetches a remote relay's key and capabilities from its `/.well-known/rmb`, with time and size limits.

`address_policy.py` determines the URL and whether the connection is allowed. The same rules apply to forwarded
envelopes.
"""

import asyncio
import re
import ssl
from collections.abc import Mapping
from typing import Any

import aiohttp
import orjson

from relay.directory.addresses import AddressForbidden
from relay.federation.address_policy import AddressPolicy
from relay.federation.outbound.post_transport import read_answer
from relay.federation.peers import FAILED_S, KeyUnknown
from rmb_peer.runtime.network.http_response import HttpResponse

PATH = ".well-known/rmb"
FIELD = "relay_key"

ANSWER_S_MAX = 5.0
"""Timeout for fetching `/.well-known/rmb`, including connecting: half the timeout of a post."""

ANSWER_BYTES_MAX = 64 * 1024
"""Maximum size of a `/.well-known/rmb` document. This relay's own is under 2,000 bytes."""

_KEY = re.compile(r"[0-9a-f]{64}")
_NOT_FOUND = 404


class WellKnown:
    """A client that fetches the `/.well-known/rmb` documents and public keys of other relays."""

    def __init__(
        self, session: aiohttp.ClientSession, places: AddressPolicy, answer_s_max: float = ANSWER_S_MAX
    ) -> None:
        """Create the HTTP client that fetches other relays' public keys and capabilities.

        Args:
            session: from `post_transport.open_session`, which blocks forbidden IP addresses; the caller closes it.
            places: maps relay names to URLs, and rejects denied names and non-public addresses.
            answer_s_max: the timeout of one request.
        """
        self._session = session
        self._places = places
        self._answer_s_max = answer_s_max

    async def key(self, name: str) -> bytes:
        """Fetch the public key of the relay with the normalised name `name`.

        Raises:
            KeyUnknown: the relay publishes no key, is forbidden by the address policy, or does not respond.
        """
        key = (await self.card(name)).get(FIELD)
        if not (isinstance(key, str) and _KEY.fullmatch(key)):
            raise KeyUnknown(f"the /{PATH} of {name} has no {FIELD}", final=True)
        return bytes.fromhex(key)

    async def card(self, name: str) -> Mapping[str, Any]:
        """Fetch a relay's `/.well-known/rmb` by its normalised name; return `{}` if it is not a JSON object.

        Raises:
            KeyUnknown: the relay publishes no document, is forbidden by the address policy, or does not respond.
        """
        try:
            url = f"{self._places.url(name).rstrip('/')}/{PATH}"
            answer = await self._get(url, self._places.tls(name))
        except AddressForbidden as error:
            raise KeyUnknown(str(error), final=True) from None
        except TimeoutError:
            raise _temporary_error(f"{name} did not answer within {self._answer_s_max:g} s") from None
        except (aiohttp.ClientError, OSError, ValueError) as error:  # ValueError: an invalid host name
            raise _temporary_error(f"{name} cannot be asked for its key: {_describe(error)}") from None
        return _read(name, answer)

    async def _get(self, url: str, tls: ssl.SSLContext | bool) -> HttpResponse:
        async with (
            asyncio.timeout(self._answer_s_max),
            self._session.get(url, headers={"Accept-Encoding": "identity"}, allow_redirects=False, ssl=tls) as answer,
        ):
            return await read_answer(answer, ANSWER_BYTES_MAX + 1)  # one extra byte detects an oversized body


def _read(name: str, answer: HttpResponse) -> Mapping[str, Any]:
    status = answer.status
    body = answer.body
    if status == _NOT_FOUND and answer.by_relay:  # a proxy's 404 is temporary: its relay may be restarting
        raise KeyUnknown(f"{name} publishes no /{PATH}", final=True)
    if status != 200:
        raise _temporary_error(f"{name} answered {status} when it was asked for its /{PATH}")
    if len(body) > ANSWER_BYTES_MAX:
        raise KeyUnknown(f"the /{PATH} of {name} is longer than {ANSWER_BYTES_MAX} bytes", final=True)
    try:
        card: Any = orjson.loads(body)
    except orjson.JSONDecodeError:
        card = None
    return card if isinstance(card, dict) else {}


def _temporary_error(text: str) -> KeyUnknown:
    return KeyUnknown(text, final=False, after_s=FAILED_S)


def _describe(error: Exception) -> str:
    """Describe a connection error without revealing the server's response or its resolved address."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError | aiohttp.ClientConnectorSSLError):
        return "its certificate is not valid for it"
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return "its name is unknown"
    if isinstance(error, aiohttp.ClientConnectorError):
        return "no connection"
    return "it does not answer like a web server"
