"""Access control for status pages and metrics.

Every request for a status page must present its access token, because other users of the machine, and the clients of a
plain reverse proxy, look local. The token comes from a file, or is generated and kept in Redis.
"""

import asyncio
import hashlib
import hmac
import os
import secrets
import time
from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Protocol

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.setting_values import not_pasted, plain
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file

TOKEN_CHARS_MIN = 16
"""Minimum length of the status page's access token.

Shorter tokens could be guessed, since attempts are not rate-limited.
"""

TOKEN_BYTES_MAX = 4096

_OF_PROXIES = ("Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-IP")

FOREIGN_HOST = "a browser must use localhost or 127.0.0.1 for this address, or reach it over HTTPS"
"""The body of the 403 response to a request that may be a DNS rebinding attack (see `may_be_rebound`)."""

STORE_S_MAX = 2.0
"""Seconds that a request waits for the stored token. The page must also open while Redis hangs."""

REREAD_S = 1.0
"""Minimum seconds between two readings of the stored token, since any stranger can cause one."""

Call = Callable[..., Awaitable[Any]]
"""Runs the Redis command with these words."""


class Access(Protocol):
    """Decides who may see a status page."""

    async def admits(self, headers: Mapping[str, str]) -> bool:
        """Return whether a request's headers, in a case-insensitive mapping, present the token."""


class TokenFile:
    """An access token that follows its file, so that replacing a leaked one needs no restart."""

    def __init__(self, path: Path | None, token: str | None) -> None:
        """Start with `token`, which was read from `path`."""
        self._path = path
        self._token = token

    def current(self) -> str | None:
        """Return the token in the file. The last one stays if the file is gone; an invalid one admits no client."""
        if self._path is not None and os.access(self._path, os.R_OK) and self._path.is_file():
            try:
                self._token = read_token(self._path)
            except BadRequest:
                self._token = secrets.token_hex()
        return self._token

    async def admits(self, headers: Mapping[str, str]) -> bool:
        """See `Access`."""
        return _presents(headers, self.current())


class StoredToken:
    """A generated access token that all processes on one Redis share, and that is stored again if Redis loses it."""

    def __init__(self, call: Call, key: str, errors: tuple[type[Exception], ...]) -> None:
        """Keep the token under `key`. `call` raises one of `errors` if Redis is unavailable."""
        self._call = call
        self._key = key
        self._errors = errors
        self._token = secrets.token_hex(16)
        self._next_s = 0.0

    async def sync(self) -> None:
        """Adopt the stored token, or store this one if there is none. If Redis fails, the present token stays."""
        with suppress(TimeoutError, *self._errors):
            async with asyncio.timeout(STORE_S_MAX):
                if (stored := await self._call("GET", self._key)) is None:
                    await self._call("SET", self._key, self._token, "NX")
                    stored = await self._call("GET", self._key)
                if len(stored or b"") >= TOKEN_CHARS_MIN:
                    self._token = stored.decode(errors="replace")

    async def admits(self, headers: Mapping[str, str]) -> bool:
        """See `Access`."""
        if time.monotonic() >= self._next_s:  # also for the known token, which may have been replaced
            self._next_s = time.monotonic() + REREAD_S
            await self.sync()
        return _presents(headers, self._token)


async def open_access(file: Path | None, call: Call, key: str, errors: tuple[type[Exception], ...]) -> Access:
    """Return the access with the token in `file`, or else with a `StoredToken`. Raise like `read_token`."""
    if file is None:
        await (stored := StoredToken(call, key, errors)).sync()
        return stored
    access = TokenFile(file, read_token(file))
    with suppress(TimeoutError, *errors):  # otherwise `status --token` would print one that no longer works
        await asyncio.wait_for(call("UNLINK", key), STORE_S_MAX)
    return access


def _presents(headers: Mapping[str, str], token: str | None) -> bool:
    return token is not None and same_secret(password_of(headers.get("Authorization", "")), token)


def is_local_request(peer: str | None, headers: Mapping[str, str]) -> bool:
    """Return whether a request comes from loopback, names a loopback host, and has no header of a proxy."""
    return _is_local(peer) and is_loopback_host(headers.get("Host", "")) and not is_forwarded(headers)


def may_be_rebound(peer: str | None, headers: Mapping[str, str]) -> bool:
    """Return whether a request may be a DNS rebinding attack: a local browser using a non-loopback host name.

    Only browsers are suspected, because scrapers and proxies may use any host name. A browser is recognised by
    `User-Agent` or `Accept-Language`. A web page's script can change the first in some browsers, but cannot remove the
    second.

    A request with `Sec-Fetch-Mode` is not suspected. Scripts cannot set that header. Browsers send it only to HTTPS and
    localhost URLs, where rebinding does not work.
    """
    is_browser = "Accept-Language" in headers or headers.get("User-Agent", "").startswith("Mozilla/")
    return (
        is_browser
        and "Sec-Fetch-Mode" not in headers
        and _is_local(peer)
        and not is_loopback_host(headers.get("Host", ""))
    )


def is_from_the_page(headers: Mapping[str, str]) -> bool:
    """Return whether a request comes from the status page itself rather than from another site (CSRF check).

    The request must have the custom header `RMB-Page`. A form cannot set it. A cross-origin script would need CORS
    consent, which is never given. If the browser sends `Sec-Fetch-Site`, that must be `same-origin`.
    """
    return "RMB-Page" in headers and headers.get("Sec-Fetch-Site", "same-origin") == "same-origin"


def read_token(path: Path | None) -> str | None:
    """Read an access token from a file, without the whitespace or quotes around it.

    Return `None` if `path` is `None`.

    Raises:
        BadRequest: the file is unreadable, or the token is missing or too short.
    """
    if path is None:
        return None
    try:
        token = plain(not_pasted(read_text_file(path, TOKEN_BYTES_MAX)))
    except OSError as error:
        raise BadRequest(f"cannot read the token file {path}: {error.strerror}") from None
    except (NotText, TooLarge) as error:
        raise BadRequest(f"the token file {path} {error}") from None
    except ValueError as error:
        raise BadRequest(f"the token file {path}: {error}") from None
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


def is_forwarded(headers: Mapping[str, str]) -> bool:
    """Return whether a request has a header that reverse proxies add."""
    return forwarding_header(headers) is not None


def forwarding_header(headers: Mapping[str, str]) -> str | None:
    """Return the name of one of the request's headers that reverse proxies add, if it has any."""
    return next((name for name in _OF_PROXIES if name in headers), None)


def is_loopback_host(host: str) -> bool:
    """Return whether a `Host` value, with or without a port, is `localhost` or a loopback address."""
    name = host.rpartition(":")[0] if host.rpartition(":")[2].isdigit() else host
    return name.lower() == "localhost" or _is_local(name.strip("[]"))


def password_of(authorization: str) -> str:
    """Extract the bearer token or Basic password (RFC 7617) from an Authorization header; empty if invalid."""
    scheme, _, value = authorization.partition(" ")
    if scheme.lower() == "bearer":
        return value.strip()
    if scheme.lower() != "basic":
        return ""
    try:
        return b64decode(value.strip(), validate=True).decode().partition(":")[2]
    except ValueError:  # not ASCII, not base64, or not UTF-8
        return ""


def same_secret(one: str, other: str) -> bool:
    """Compare two strings in constant time, leaking neither a matching prefix nor the length."""
    return hmac.compare_digest(*(hashlib.sha256(text.encode("utf-8", "replace")).digest() for text in (one, other)))
