"""Payloads as text: standard base64, as strict on input as the Rust gateway (spec rmb 5.2).

Padding may be absent. Excess padding, white space, foreign characters and bits left over are errors. Output is padded.
"""

import binascii
import re

import pybase64

_NO_BITS_OF_2 = "AEIMQUYcgkosw048"
"""Characters whose last two bits are zero: what may come before one padding character (RFC 4648, 3.5)."""

_NO_BITS_OF_4 = "AQgw"
"""Characters whose last four bits are zero: what may come before two."""

_FOREIGN = re.compile(r"[^A-Za-z0-9+/=]")
_STANDARD = bytes.maketrans(b"-_", b"+/")


def decode(text: str) -> bytes:
    """Read base64.

    Raises:
        ValueError: the text is not base64; says in which way.
    """
    if not text.isascii():
        raise ValueError(_foreign(text))
    if len(text) % 4:
        if text.endswith("="):
            raise ValueError(_foreign(text) or "has the wrong number of padding characters")
        text += "=" * (-len(text) % 4)
    try:
        data = pybase64.b64decode(text, validate=True)
    except binascii.Error:
        raise ValueError(_foreign(text) or "has padding where none belongs, or a length that cannot be") from None
    if len(data) % 3 and (text[-3] not in _NO_BITS_OF_4 if text[-2] == "=" else text[-2] not in _NO_BITS_OF_2):
        raise ValueError("has bits left over in its last character")
    return data


def tidied(text: bytes) -> bytes:
    """Base64 of other writers in the form that `decode` reads: without line ends and tabs (RFC 2045, 6.8), and in the
    standard alphabet instead of that for URLs (RFC 4648, 5).

    A blank within the text stays: it may have been a `+` that a form or URL has changed.
    """
    return text.strip().translate(_STANDARD, b"\r\n\t")


def encode(data: bytes) -> str:
    """Write base64, padded, on one line."""
    return pybase64.b64encode_as_string(data)


def _foreign(text: str) -> str:
    """What to say of the first character that no base64 has; nothing if there is none."""
    found = _FOREIGN.search(text)
    if found is None:
        return ""
    if found[0] == " ":
        return "contains a blank: perhaps a + that a form or a URL has changed"
    return f"contains {found[0]!a}, which is not in the standard alphabet"
