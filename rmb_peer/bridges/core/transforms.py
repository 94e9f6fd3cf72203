"""The functions of a NATS subject transform, computed as the server does. They count bytes, not characters."""

import re
from collections.abc import Callable, Sequence

_CALL = re.compile(r"\{\{(\w+)\((.*)\)\}\}")
_FNV_OFFSET = 0x811C9DC5
_FNV_PRIME = 0x01000193


def _slices(token: bytes, first: int, size: int) -> list[bytes]:
    return [token[:first], *(token[start : start + size] for start in range(first, len(token), size))]


_CUTS: dict[str, Callable[[bytes, int], list[bytes]]] = {
    "left": lambda token, size: [token[:size]],
    "right": lambda token, size: [token[-size:]],
    "splitfromleft": lambda token, size: [token[:size], token[size:]],
    "splitfromright": lambda token, size: [token[:-size], token[-size:]],
    "slicefromleft": lambda token, size: _slices(token, size, size),
    "slicefromright": lambda token, size: _slices(token, len(token) % size or size, size),
}


def function_result(call: str, subject: str, wildcards: Sequence[str]) -> str | None:
    """Return what a token such as `{{left(1,2)}}` becomes; `None` if that is random or unknown.

    `wildcards` are the tokens of `subject` that match a `*` of the transform's source.
    """
    if (found := _CALL.fullmatch(call)) is None:
        return None
    try:
        tokens = {str(number): token.encode() for number, token in enumerate(wildcards, 1)}
        return b".".join(_parts(found[1].lower(), found[2].split(","), subject.encode(), tokens)).decode()
    except (LookupError, ValueError, ZeroDivisionError):  # also a cut inside a character
        return None


def _parts(name: str, arguments: list[str], subject: bytes, tokens: dict[str, bytes]) -> list[bytes]:
    first, *others = arguments
    if name == "partition":
        key = b"".join(tokens[number] for number in others) if others else subject
        return [b"%d" % (_fnv1a(key) % int(first))]
    token = tokens[first]
    if name == "wildcard":
        return [token]
    if name == "split":
        return _split(token, others[0].encode())
    cut = _CUTS[name]
    size = int(others[0])
    return cut(token, size) if 0 < size < len(token) else [token]


def _split(token: bytes, delimiter: bytes) -> list[bytes]:
    parts = [part for part in token.split(delimiter) if part]
    if not parts or token.startswith(2 * delimiter):
        raise ValueError("the server makes an empty token of this")
    return parts


def _fnv1a(key: bytes) -> int:
    digest = _FNV_OFFSET
    for byte in key:
        digest = (digest ^ byte) * _FNV_PRIME % 2**32
    return digest
