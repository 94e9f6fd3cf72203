"""Cleanup of error messages for display."""

import re

_PREFIX = re.compile(r"(?:^|(?<=: )|(?<=\())(?:other: )+")


def without_wire_prefix(text: str) -> str:
    """Return an error message without the prefix `other: `, which errors with code 500 carry on the wire.

    The prefix is removed at the start, and from nested errors after `: ` or `(`. Existing clients expect it in
    responses (spec rmb 5.9), so call this only to print or log an error.
    """
    return _PREFIX.sub("", text)


def abridged(text: str, chars_max: int) -> str:
    """Return at most `chars_max` characters of an error, with an ellipsis where it is cut.

    It keeps the beginning and the last line, which is where a traceback names its error.
    """
    if len(text) <= chars_max:
        return text
    head, _, last = text.rstrip().rpartition("\n")
    if not head:
        return _start(text, chars_max)
    last = _start(last, max(chars_max * 3 // 4, chars_max - len(head) - 1))
    return f"{_start(head, chars_max - len(last) - 1)}\n{last}"


def _start(text: str, chars_max: int) -> str:
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"


def clock_hint(text: str, seconds: float, timeout_s: float) -> str:
    """Return what to add to the error of a call that has expired after far fewer `seconds` than its timeout."""
    is_early = "has expired" in text and seconds < timeout_s / 2
    return ", long before its timeout: check the clocks with `rmb-peer status` at both sites" if is_early else ""


def with_run_warning(text: str) -> str:
    """Append that the request may have run, unless the text already says so."""
    return (
        text if re.search("may have run|the (request|service) has run", text) else f"{text} The request may have run."
    )
