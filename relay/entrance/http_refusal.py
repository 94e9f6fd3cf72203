"""HTTP format of a rejection: status, text, `Retry-After`, and `RMB-Refusal` with the short reason.

The last header lets a gateway distinguish a relay's rejection from one by a reverse proxy in front of it.
"""

from http import HTTPStatus

from rmb_peer import __version__
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.runtime.network.http_response import REFUSAL_HEADER, RELAY_HEADER

PUBLIC_VERSION = f"{__version__.partition('.')[0]}.x"
"""The version shown to untrusted clients: major only, because the full version would reveal known defects."""

OWN_HEADERS = {"Server": f"rmb-relay/{PUBLIC_VERSION}", RELAY_HEADER: SUBPROTOCOL}
"""Headers that identify a response as coming from a relay and not from a proxy."""


def refusal_headers(reason: str, retry_after_s: int | None = None) -> dict[str, str]:
    """Return the `RMB-Refusal` header and, if a delay is given, the `Retry-After` header of a rejection."""
    headers = {REFUSAL_HEADER: reason}
    return headers if retry_after_s is None else {**headers, "Retry-After": str(retry_after_s)}


def refusal_text(status: int, text: str, retry_after_s: int | None = None, reason: str | None = None) -> bytes:
    """Return a complete serialised HTTP error response, for a connection on which no request has been read."""
    body = text.encode()
    headers = {**OWN_HEADERS, "Content-Length": str(len(body)), "Connection": "close"}
    if reason is not None:
        headers[REFUSAL_HEADER] = reason
    if retry_after_s is not None:
        headers["Retry-After"] = str(retry_after_s)
    lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode() + body
