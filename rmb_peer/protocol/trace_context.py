"""Validation of the W3C Trace Context `traceparent` value.

The value is sent unsigned and does not affect delivery, so tampering with it can only distort traces.
"""

import re

_FORM = re.compile(r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}")


def traceparent_of(value: object) -> str | None:
    """Return the value if it is a valid W3C `traceparent`, otherwise `None`.

    An invalid value is ignored; the message that carries it is not rejected.
    """
    return value if isinstance(value, str) and len(value) == 55 and _FORM.fullmatch(value) else None
