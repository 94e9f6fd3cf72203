"""Removal of the wire protocol's `other: ` prefix from error messages that people read."""

import re

_PREFIX = re.compile(r"(?:^|(?<=: )|(?<=\())(?:other: )+")


def without_wire_prefix(text: str) -> str:
    """Remove the `other: ` of error code 500 from the start of a message, and of errors quoted after `: ` or `(`.

    Existing clients expect the prefix in responses (spec rmb 5.9), so call this only to print or log an error.
    """
    return _PREFIX.sub("", text)
