"""Standard base64 for payloads, with input validation as strict as the Rust gateway's (spec rmb 5.2).

Padding may be absent. Excess padding, whitespace, other characters and non-zero trailing bits are errors. Output is
padded.
"""

import binascii
import re

import pybase64

_NO_BITS_OF_2 = "AEIMQUYcgkosw048"
"""The characters that may precede a single `=` in valid base64: their last two bits are zero (RFC 4648, 3.5)."""

_NO_BITS_OF_4 = "AQgw"
"""The characters that may precede `==` in valid base64: their last four bits are zero."""

_FOREIGN = re.compile(r"[^A-Za-z0-9+/=]")
_STANDARD = bytes.maketrans(b"-_", b"+/")


def decode(text: str) -> bytes:
    """Decode standard base64 strictly; padding is optional.

    Raises:
        ValueError: the string is not valid base64.
    """
    if not text.isascii():
        raise ValueError(_describe_invalid_char(text))
    if len(text) % 4:
        if text.endswith("="):
            raise ValueError(_describe_invalid_char(text) or "has the wrong number of padding characters")
        text += "=" * (-len(text) % 4)
    try:
        data = pybase64.b64decode(text, validate=True)
    except binascii.Error:
        raise ValueError(_describe_invalid_char(text) or "has misplaced padding or an invalid length") from None
    if len(data) % 3 and (text[-3] not in _NO_BITS_OF_4 if text[-2] == "=" else text[-2] not in _NO_BITS_OF_2):
        raise ValueError("has bits left over in its last character")
    return data


def tidied(text: bytes) -> bytes:
    """Normalise MIME (RFC 2045, 6.8) and URL-safe (RFC 4648, 5) base64 to the standard form that `decode` accepts.

    Line breaks and tabs are removed. An inner space is kept, because it may be a `+` that URL decoding has corrupted.
    """
    return text.strip().translate(_STANDARD, b"\r\n\t")


def encode(data: bytes) -> str:
    """Encode bytes as padded standard base64 on one line."""
    return pybase64.b64encode_as_string(data)


def _describe_invalid_char(text: str) -> str:
    """Return an error message about the first non-base64 character; empty if there is none."""
    found = _FOREIGN.search(text)
    if found is None:
        return ""
    if found[0] == " ":
        return "contains a space: perhaps a + that a form or a URL has changed"
    return f"contains {found[0]!a}, which is not in the standard alphabet"
