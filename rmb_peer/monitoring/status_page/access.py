"""Access control for status pages and metrics. Pure.

With a token, every request for the status page needs it: a plain reverse proxy makes remote requests look local.
Without one, the page is served only to loopback clients that use a loopback host name and send no proxy header.
"""

import hashlib
import hmac
from base64 import b64decode
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Literal

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.setting_values import secret_text
from rmb_peer.runtime.text_file import NotText, TooLarge, read_text_file

TOKEN_CHARS_MIN = 16
"""Shorter ones can be guessed, since nothing slows guesses down."""

TOKEN_BYTES_MAX = 4096

_OF_PROXIES = ("Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-IP")

FOREIGN_HOST = "a browser must use localhost or 127.0.0.1 for this address, or reach it over HTTPS"
"""The response text when `may_be_rebound` is true."""

Answer = Literal["welcome", "who are you", "closed"]


@dataclass(frozen=True, slots=True)
class Access:
    """The rule of one port.

    Attributes:
        token: required from every client, local ones included; `None` if there is none.
        at_machine: whether local clients may see the page when there is no token.
    """

    token: str | None = field(default=None, repr=False)
    at_machine: bool = True

    @property
    def opens(self) -> bool:
        """Whether anybody may see it."""
        return self.at_machine or self.token is not None

    def answer(self, peer: str | None, headers: Mapping[str, str]) -> Answer:
        """Decide on a request.

        Args:
            peer: the address from which the connection came.
            headers: of the request; letter case of their names must not matter.
        """
        if self.token is not None:
            return "welcome" if _same(_password(headers.get("Authorization", "")), self.token) else "who are you"
        passed_on = any(name in headers for name in _OF_PROXIES)
        is_local = not passed_on and _is_local(peer) and _names_us(headers.get("Host", ""))
        return "welcome" if self.at_machine and is_local else "closed"


def may_be_rebound(peer: str | None, headers: Mapping[str, str]) -> bool:
    """Whether this may come from a web page in a local browser whose host name was pointed at loopback (DNS rebinding).

    Scrapers and proxies may use any host name, so only browsers are matched. A script can change `User-Agent` in some
    browsers, but cannot remove `Accept-Language`. It cannot set `Sec-Fetch-Mode` either, which browsers send only to
    HTTPS and localhost URLs, where rebinding does not work.
    """
    is_browser = "Accept-Language" in headers or headers.get("User-Agent", "").startswith("Mozilla/")
    return is_browser and "Sec-Fetch-Mode" not in headers and _is_local(peer) and not _names_us(headers.get("Host", ""))


def is_from_the_page(headers: Mapping[str, str]) -> bool:
    """Whether a request was not made by a page of another site, to which the operator's browser would lend its rights.

    A form cannot set a header, and a script only with our consent (CORS), which is never given. Newer browsers also say
    where a request comes from.
    """
    return "RMB-Page" in headers and headers.get("Sec-Fetch-Site", "same-origin") == "same-origin"


def read_token(path: Path | None) -> str | None:
    """The token in a file; `None` without a file.

    Raises:
        BadRequest: there is none in it, or one that is too short.
    """
    if path is None:
        return None
    try:
        token = secret_text(read_text_file(path, TOKEN_BYTES_MAX))
    except OSError as error:
        raise BadRequest(f"cannot read the token file {path}: {error.strerror}") from None
    except (NotText, TooLarge) as error:
        raise BadRequest(f"the token file {path} {error}") from None
    if len(token) < TOKEN_CHARS_MIN:
        raise BadRequest(
            f"the token in {path} needs {TOKEN_CHARS_MIN} characters: make one with `openssl rand -hex 32`"
        )
    return token


def _is_local(peer: str | None) -> bool:
    try:
        address = ip_address(peer or "")
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return address.is_loopback or bool(mapped and mapped.is_loopback)


def _names_us(host: str) -> bool:
    name = host.rpartition(":")[0] if host.rpartition(":")[2].isdigit() else host
    return name.lower() == "localhost" or _is_local(name.strip("[]"))


def _password(authorization: str) -> str:
    """What a browser's dialogue sends as the password, with any name (RFC 7617), or a bearer token."""
    scheme, _, value = authorization.partition(" ")
    if scheme.lower() == "bearer":
        return value.strip()
    if scheme.lower() != "basic":
        return ""
    try:
        return b64decode(value.strip(), validate=True).decode().partition(":")[2]
    except ValueError:  # not ASCII, not base64, or not UTF-8
        return ""


def _same(one: str, other: str) -> bool:
    """Compare in a time that does not tell how much of it is right, nor how long it is."""
    return hmac.compare_digest(*(hashlib.sha256(text.encode("utf-8", "replace")).digest() for text in (one, other)))
