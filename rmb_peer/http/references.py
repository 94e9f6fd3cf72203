"""The request headers that name a second resource: WebDAV's `Destination` and `If` (RFC 4918, 10). No I/O."""

import re
from collections.abc import Callable

from rmb_peer.http.messages import BadHttpMessage, Headers

_CONDITIONS = r"\((?:not|[ \t]|<[^<>()\s]*>|\[[^\[\]<>]*\])*\)"
_IF_ITEM = re.compile(rf"{_CONDITIONS}|<([^<>\s]*)>", re.I)
_NO_URL = re.compile(r"[\w ,-]*")


def with_references(method: str, headers: Headers, translate: Callable[[str], str]) -> Headers:
    """Replace each URL in `Destination` and `If` with the result of `translate`.

    Raises:
        BadHttpMessage: an `If` header is malformed, so that a server might find other URLs in it.
    """
    result = []
    for name, value in headers:
        if name.lower() == "destination" and (method in ("COPY", "MOVE") or not _NO_URL.fullmatch(value)):
            result.append((name, translate(value.strip())))
        elif name.lower() == "if" and "<" in value:
            if _IF_ITEM.sub("", value).strip():
                raise BadHttpMessage("the header If is malformed")
            result.append((name, _IF_ITEM.sub(lambda it: it[0] if it[1] is None else f"<{translate(it[1])}>", value)))
        else:
            result.append((name, value))
    return tuple(result)
