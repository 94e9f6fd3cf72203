"""Go-compatible string helpers (spec remaphore 10, 16, 19): trimming, quoting, and escaping for terminals.

Other modules keep names, message types and payloads as bytes. Here they are decoded as UTF-8, with invalid bytes kept
as surrogates.
"""

import unicodedata

_SPACES = "\t\n\v\f\r \x85\xa0\u1680" + "".join(map(chr, range(0x2000, 0x200B))) + "\u2028\u2029\u202f\u205f\u3000"
_SHORT_ESCAPES = {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"}


def to_text(raw: bytes) -> str:
    """Decode UTF-8 losslessly, keeping invalid bytes as surrogates."""
    return raw.decode("utf-8", "surrogateescape")


def to_bytes(text: str) -> bytes:
    """Encode text as UTF-8; surrogates that `to_text` substituted for invalid bytes become those bytes again."""
    return text.encode("utf-8", "surrogateescape")


def trim(text: str) -> str:
    """Strip from both ends the Unicode whitespace characters listed in spec remaphore 19.

    Unlike `str.strip`, this keeps the control characters 0x1C to 0x1F.
    """
    return text.strip(_SPACES)


def trim_bytes(raw: bytes) -> bytes:
    """Strip Unicode whitespace from both ends of UTF-8 bytes. A lone 0x85 or 0xA0 byte is not whitespace."""
    return to_bytes(trim(to_text(raw)))


def lower(text: str) -> str:
    """Convert to lower case character by character, preserving the length."""
    return "".join(character.lower()[:1] for character in text)


def quote(text: str) -> str:
    """Return `text` in double quotes, escaped like Go's `%q`, for error messages."""
    return '"' + "".join(_quoted(character) for character in text) + '"'


def _quoted(character: str) -> str:
    if character in '"\\':
        return "\\" + character
    if character.isprintable():
        return character
    if character in _SHORT_ESCAPES:
        return _SHORT_ESCAPES[character]
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:  # an invalid UTF-8 byte
        return f"\\x{code - 0xDC00:02x}"
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def without_controls(raw: bytes, keep: str = "") -> bytes:
    """Escape control and format characters, so that untrusted bytes cannot control a terminal or forge log lines.

    Args:
        raw: the untrusted bytes.
        keep: control characters to leave unchanged, for example a newline.
    """
    text = to_text(raw)
    if text.isprintable():
        return raw
    return to_bytes("".join(c if c in keep or not _is_control(c) else _quoted(c) for c in text))


def _is_control(character: str) -> bool:
    return unicodedata.category(character) in ("Cc", "Cf", "Cs", "Zl", "Zp")
