"""TLS contexts that accept the certificates of a CA that the user has named, on every version of Python.

Python 3.13 and later set `VERIFY_X509_STRICT`. It rejects certificates without key identifiers or `keyUsage`, which
some providers issue, as does `openssl req -x509`. The flag stays set if only the system's CAs are trusted.
"""

import os
import ssl
from functools import cache
from pathlib import Path

_VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR")


def without_strict_checks(context: ssl.SSLContext) -> ssl.SSLContext:
    """Clear `VERIFY_X509_STRICT` in `context`, and return it. Chain, dates and name are still verified."""
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def is_named_in_environment() -> bool:
    """Return whether one of OpenSSL's variables names the CAs to trust."""
    return any(map(os.environ.get, _VARIABLES))


def client_context(ca_file: str | Path | None = None) -> ssl.SSLContext:
    """Create a context that trusts the CAs in `ca_file`; by default those of the environment, or else the system's."""
    context = ssl.create_default_context(cafile=ca_file)
    return without_strict_checks(context) if ca_file or is_named_in_environment() else context


def http_tls() -> ssl.SSLContext | bool:
    """Return the `ssl` argument of an aiohttp connector: true for its default, unless the environment names CAs."""
    return _http_context(*map(os.environ.get, _VARIABLES)) if is_named_in_environment() else True


@cache
def _http_context(*_variables: str | None) -> ssl.SSLContext:
    """Return a context like aiohttp's own. It is shared, because a list of CAs takes long to load."""
    context = client_context()
    context.set_alpn_protocols(["http/1.1"])
    return context
