"""Normalisation and redaction of Redis URLs. No I/O.

URL parsers end the host at the first `#`, `/` or `?`, so a password that contains one would select the wrong server.
Here the credentials end at the first `@` that is followed by a valid server address.
"""

import re
from pathlib import Path
from urllib.parse import quote

FORMS = (
    "redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE] (an IPv6 address in brackets, % in a password as %25), "
    "rediss://… for TLS, or unix:///PATH"
)
"""The accepted URL forms, for error messages. Errors never quote the URL, because any part could be a password."""

PORT_MAX = 65535

EMBEDDED_PORT = 6379
"""Default port of the Redis server that the gateway starts itself (`--redis embedded`).

It is the standard Redis port, so clients need no configuration.
"""

SOCKET_ONLY = "socket"
"""The port value in `--redis embedded:socket`, with which the embedded Redis listens only on its Unix socket.

Without a TCP port, other users of the machine cannot reach it.
"""

DATA_DEFAULT = Path("rmb-data")
"""Default data directory of a gateway's embedded Redis."""

_SCHEMES = {"redis": "redis", "rediss": "rediss", "valkey": "redis", "valkeys": "rediss", "unix": "unix"}
_QUERY = r"\?([^#]*\b(username|password|client_name)=[^#]*|[^@#]*)"  # only these values may hold an @
_SERVER = re.compile(rf"(\[[^][@/?#]+]|[^][@:/?#]*)(:\d*)?(/[^@?#]*)?({_QUERY})?(#[^@]*)?")
_SOCKET = re.compile(r"(/[^?]*)(\?.*)?", re.DOTALL)
_PERCENT_ALONE = re.compile(r"%(?![0-9A-Fa-f]{2})")


def is_embedded(setting: str) -> bool:
    """Return whether a `redis` setting selects the Redis server that the gateway starts itself."""
    return setting.partition(":")[0] == "embedded"


def embedded_port(setting: str) -> int | None:
    """Return the TCP port in `embedded[:PORT]`; None for `embedded:socket`.

    Raises:
        ValueError: the port is invalid.
    """
    port = setting.partition(":")[2]
    if port == SOCKET_ONLY:
        return None
    if port and not (port.isascii() and port.isdigit() and int(port[:6]) <= PORT_MAX):
        raise ValueError(f"redis must be embedded or embedded:PORT (or embedded:socket), not {setting!r}")
    return int(port or EMBEDDED_PORT)


def normal_url(url: str) -> str:
    """Normalise a Redis URL: the scheme becomes redis, rediss or unix, and the credentials are percent-encoded.

    Args:
        url: `redis://`, `rediss://`, `valkey://`, `valkeys://` or `unix://`.

    Raises:
        ValueError: the URL is invalid; the message lists the accepted forms.
    """
    scheme, login, address = _parts(url)
    return f"{scheme}://{_encoded(login)}{address}"


def public_url(url: str) -> str:
    """Return the URL without user name, password and parameters, for errors and logs."""
    try:
        scheme, _, address = _parts(url)
    except ValueError:
        return "(no valid URL)"
    return f"{scheme}://{re.split('[?#]', address)[0]}"


def _parts(url: str) -> tuple[str, str, str]:
    """Split a Redis URL into its scheme, its credentials including the `@`, and the rest."""
    written, separator, rest = url.strip().partition("://")
    scheme = _SCHEMES.get(written.lower())
    if scheme is None or not separator:
        raise ValueError(f"expected {FORMS}")
    begin = 0
    while not _is_address(scheme, rest[begin:]):
        begin = rest.find("@", begin) + 1
        if begin == 0:
            raise ValueError(f"expected {FORMS}")
    return scheme, rest[:begin], rest[begin:]


def _is_address(scheme: str, text: str) -> bool:
    if scheme == "unix":
        return _SOCKET.fullmatch(text) is not None
    match = _SERVER.fullmatch(text)
    return match is not None and int((match[2] or ":0")[1:] or 0) <= PORT_MAX


def _encoded(login: str) -> str:
    """Percent-encode `user:password@`, keeping existing escapes. The first colon separates user and password."""
    if not login:
        return ""
    user, colon, password = login[:-1].partition(":")
    return f"{_encoded_text(user)}{colon}{_encoded_text(password)}@"


def _encoded_text(text: str) -> str:
    return quote(_PERCENT_ALONE.sub("%25", text), safe="%")
