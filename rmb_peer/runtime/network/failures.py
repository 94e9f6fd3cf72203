"""Error messages for failed connections."""

import os
import re
import socket
import ssl
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from rmb_peer.runtime.network.proxies import ProxyFailed

_VALIDITY_ERRORS = {9: "is not valid yet", 10: "has expired"}
"""Descriptions of the OpenSSL codes X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""

_UNKNOWN_AUTHORITY = frozenset({18, 19, 20, 21})
"""The OpenSSL codes for a certificate that is self-signed, or signed by an unknown CA."""

_TLS_CONTEXT = re.compile(r" ssl:<[\w.]+ object at \w+>")
"""The Python object that aiohttp puts into its connection errors."""


def unexpected(error: Exception) -> str:
    """Describe an exception that no handler expects in one printable line, with the place that raised it."""
    frames = traceback.extract_tb(error.__traceback__, -1)
    place = "".join(f" at {Path(frame.filename).name}:{frame.lineno}" for frame in frames)
    return f"unexpected {type(error).__name__}{place}: {str(error)[:200]!r}"


def hidden_cause(error: BaseException) -> OSError | None:
    """Return why a TLS handshake behind an HTTPS proxy failed, if Python before 3.11.8 hid that behind `error`."""
    cause: BaseException | None = error
    while isinstance(cause, TypeError | AttributeError):
        cause = cause.__context__
    return cause if cause is not error and isinstance(cause, OSError) else None


@contextmanager
def handshake_errors_unwrapped() -> Iterator[None]:
    """Raise the `hidden_cause` of an error in its place."""
    try:
        yield
    except TypeError as error:
        if cause := hidden_cause(error):
            raise cause from None
        raise


_SITE_ADVICE = "set relay-pin, or ca-file for a private CA. `rmb-peer join INVITATION` sets the pin"

CA_ADVICE = "set SSL_CERT_FILE to its CA's certificate file"
"""What to do about the unknown CA of a server that is not a relay."""

RELAY_ADVICE = f"{CA_ADVICE}, for the relay and its commands"
"""What a relay's operator can do about an unknown CA."""


def why_unreachable(error: BaseException, advice: str = _SITE_ADVICE) -> str:
    """Describe a connection error; mention the local clock if a certificate is expired or not yet valid.

    `advice` says how to trust an unknown CA.
    """
    cause: BaseException | None = error
    while cause is not None and not hasattr(cause, "verify_code"):  # aiohttp's wrapper exception has no `verify_code`
        cause = cause.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError) and (wrong := _VALIDITY_ERRORS.get(cause.verify_code)):
        now = datetime.fromtimestamp(time.time(), UTC)
        return f"its certificate {wrong}, or this machine has a wrong clock: it says {now:%Y-%m-%d %H:%M} UTC"
    if isinstance(cause, ssl.SSLCertVerificationError) and cause.verify_code in _UNKNOWN_AUTHORITY:
        return f"{cause.reason}: {cause.verify_message}; {advice}"  # short, because a status shortens long errors
    return _system_reason(error) or _TLS_CONTEXT.sub("", str(error)) or type(error).__name__


def proxy_unreachable(error: BaseException) -> ProxyFailed:
    """Return the error to raise if the connection to a proxy, or its TLS handshake, failed with `error`."""
    return ProxyFailed(f"no connection to the proxy: {why_unreachable(error, CA_ADVICE)}")


def _system_reason(error: BaseException) -> str | None:
    """Return the system's words for a failed connection, without the addresses and numbers that Python adds."""
    inner = getattr(error, "os_error", error)  # aiohttp wraps it
    if not isinstance(inner, OSError) or isinstance(inner, ssl.SSLError):
        return None
    if isinstance(inner, socket.gaierror):
        reasons = [str(inner.strerror)]
    elif isinstance(inner, ConnectionResetError) and not inner.args:  # asyncio gives this error no text
        reasons = ["it closed the connection during the TLS handshake"]
    else:  # the errors of several addresses have no common number
        numbers = [inner.errno] if inner.errno else map(int, re.findall(r"\[Errno (\d{1,3})]", str(inner)))
        reasons = sorted(set(map(os.strerror, numbers)))
    text = ", ".join(reasons) or str(inner)
    return f"no connection to the proxy: {text}" if type(error).__name__ == "ClientProxyConnectionError" else text
