"""Fetches what a relay publishes in its `/.well-known/rmb`, such as its key, with bounds on time and size.

`address_policy.py` decides which URL a relay has, and whether we may connect to it, as for posts.
"""

import asyncio
import re
from collections.abc import Mapping
from typing import Any

import aiohttp
import orjson

from relay.federation.address_policy import PlaceRefused, Places
from relay.federation.outbound.post_transport import read_answer
from relay.federation.peers import FAILED_S, KeyUnknown
from rmb_peer.runtime.http_response import Answer

PATH = ".well-known/rmb"
FIELD = "relay_key"

ANSWER_S_MAX = 5.0
"""How long a relay may take, the connection included: half of what a post may take."""

ANSWER_BYTES_MAX = 64 * 1024
"""Largest file that is read; that of this relay has less than two thousand bytes."""

_KEY = re.compile(r"[0-9a-f]{64}")
_NOT_FOUND = 404


class WellKnown:
    """Fetches keys, and the cards that they are on."""

    def __init__(self, session: aiohttp.ClientSession, places: Places, answer_s_max: float = ANSWER_S_MAX) -> None:
        """Set up.

        Args:
            session: from `post_speaker.open_session`, so that addresses are checked; it is not closed here.
            places: where relays are.
            answer_s_max: see `ANSWER_S_MAX`.
        """
        self._session = session
        self._places = places
        self._answer_s_max = answer_s_max

    async def key(self, name: str) -> bytes:
        """The key that a relay publishes.

        Args:
            name: of the relay, normalised.

        Raises:
            KeyUnknown: it publishes none, must not be asked, or does not answer.
        """
        key = (await self.card(name)).get(FIELD)
        if not (isinstance(key, str) and _KEY.fullmatch(key)):
            raise KeyUnknown(f"the /{PATH} of {name} has no {FIELD}", final=True)
        return bytes.fromhex(key)

    async def card(self, name: str) -> Mapping[str, Any]:
        """Everything that a relay publishes about itself; empty when that makes no sense.

        Args:
            name: of the relay, normalised.

        Raises:
            KeyUnknown: it publishes nothing, must not be asked, or does not answer.
        """
        try:
            url = f"{self._places.url(name).rstrip('/')}/{PATH}"
            answer = await self._get(url)
        except PlaceRefused as error:
            raise KeyUnknown(str(error), final=True) from None
        except TimeoutError:
            raise _later(f"{name} did not answer within {self._answer_s_max:g} s") from None
        except (aiohttp.ClientError, OSError, ValueError) as error:  # ValueError: a host name that DNS cannot hold
            raise _later(f"{name} cannot be asked for its key: {_short(error)}") from None
        return _read(name, answer)

    async def _get(self, url: str) -> Answer:
        async with (
            asyncio.timeout(self._answer_s_max),
            self._session.get(url, headers={"Accept-Encoding": "identity"}, allow_redirects=False) as answer,
        ):
            return await read_answer(answer, ANSWER_BYTES_MAX + 1)  # one more: it is too long


def _read(name: str, answer: Answer) -> Mapping[str, Any]:
    status, body = answer.status, answer.body
    if status == _NOT_FOUND and answer.by_relay:  # that of a web server is not final: its relay may restart
        raise KeyUnknown(f"{name} publishes no /{PATH}", final=True)
    if status != 200:
        raise _later(f"{name} answered {status} when it was asked for its /{PATH}")
    if len(body) > ANSWER_BYTES_MAX:
        raise KeyUnknown(f"the /{PATH} of {name} is longer than {ANSWER_BYTES_MAX} bytes", final=True)
    try:
        card: Any = orjson.loads(body)
    except orjson.JSONDecodeError:
        card = None
    return card if isinstance(card, dict) else {}


def _later(text: str) -> KeyUnknown:
    return KeyUnknown(text, final=False, after_s=FAILED_S)


def _short(error: Exception) -> str:
    """The kind of a failure. The text must not show what a stranger's server said, or which address a name has."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError | aiohttp.ClientConnectorSSLError):
        return "its certificate is not valid for it"
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return "its name is unknown"
    if isinstance(error, aiohttp.ClientConnectorError):
        return "no connection"
    return "it does not answer like a web server"
