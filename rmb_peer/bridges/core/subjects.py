"""Validation and matching of NATS subjects and filters (spec bridge 1).

A message is published to a subject. A filter may contain wildcards: `*` matches one token, and a final `>` one or more.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache

SUBJECT_BYTES_MAX = 1024
"""Maximum length of a subject. A NATS server accepts 4 KiB for a whole protocol line."""

ONE = "*"
REST = ">"

STREAM_NAME_BYTES_MAX = 255
"""Maximum length of a stream name on a NATS server."""

_SYSTEM = ("$JS", "$JSC", "$SYS", "$NRG", "$MQTT", "$SRV", "$GR", "$GNR", "$LDS", "_INBOX", "_GR_", "_R_", "_SYS")
"""First tokens of the subjects that NATS servers and clients use for their APIs, replies and cluster traffic."""

_FORBIDDEN = re.compile(r"[\x00-\x20\x7f-\x9f\ud800-\udfff]")
"""The ASCII space, control characters and bytes that are not UTF-8. NATS accepts other spaces, and joiners."""


class BadSubject(ValueError):
    """An invalid subject or filter; the message gives the reason."""


@lru_cache(maxsize=4096)  # the messages of a stream share a few subjects
def check_subject(text: str) -> str:
    """Validate a literal subject and return it.

    Raises:
        BadSubject: the subject is invalid, for example because a token is a wildcard.
    """
    for token in _tokens(text):
        if token in (ONE, REST):
            raise BadSubject(f"{text!r} contains the wildcard {token!r}; expected a literal subject")
    return text


def check_filter(text: str) -> str:
    """Validate a filter (a subject that may contain wildcards) and return it.

    Raises:
        BadSubject: the filter is invalid.
    """
    tokens = _tokens(text)
    if not text.isprintable():  # probably pasted by mistake
        raise BadSubject(f"{text!r} contains an invisible character: remove it, or use a wildcard for its token")
    if REST in tokens[:-1]:
        raise BadSubject(f"{text!r} has '>' in the middle: it may only be the last token")
    return text


def _tokens(text: str) -> list[str]:
    if not text:
        raise BadSubject("the subject is empty")
    if len(text.encode(errors="surrogatepass")) > SUBJECT_BYTES_MAX:
        raise BadSubject(f"the subject {text[:40]!r}… is longer than {SUBJECT_BYTES_MAX} bytes")
    if _FORBIDDEN.search(text):
        raise BadSubject(f"{text!r} contains whitespace or a control character")
    tokens = text.split(".")
    if "" in tokens:
        raise BadSubject(f"{text!r} has an empty token: check for leading, trailing or double dots")
    return tokens


@lru_cache(maxsize=4096)
def matches(filter_: str, subject: str) -> bool:
    """Return whether a literal subject matches a filter."""
    wanted = filter_.split(".")
    tokens = subject.split(".")
    if wanted[-1] == REST:
        wanted.pop()
        if len(tokens) <= len(wanted):
            return False
    elif len(tokens) != len(wanted):
        return False
    return all(want in (ONE, token) for want, token in zip(wanted, tokens, strict=False))


def why_reserved(filter_: str, subject: str) -> str | None:
    """Return why a subscription with `filter_` must not write `subject` to the local NATS, or `None` if it may.

    System subjects are never written. Others that start with `$` or `_`, such as those of KV buckets, are written only
    if the filter names their first token without a wildcard.
    """
    if not subject.startswith(("$", "_")):
        return None
    first = subject.partition(".")[0]
    if first in _SYSTEM or first.startswith("_INBOX_"):
        return f"{subject} is a NATS system subject"
    if first != filter_.partition(".")[0]:
        return f"a wildcard does not match the first token of {subject}: subscribe to {first}.> to receive it"
    return None


def check_mapping(filter_: str, target: str) -> str:
    """Check that subjects matching `filter_` can be renamed to the pattern `target`, and return `target`.

    For example, `orders.*` can be renamed to `partner.orders.*`.

    Raises:
        BadSubject: `target` has other wildcards than `filter_`, or is a subject reserved by NATS.
    """
    wildcards, others = ([one for one in text.split(".") if one in (ONE, REST)] for text in (filter_, target))
    if reason := why_reserved(target, check_filter(target)):
        raise BadSubject(f"{reason}: choose another one")
    if wildcards != others:
        raise BadSubject(f"expected the wildcards of {filter_} in the same order, as in partner.{filter_}")
    return target


@lru_cache(maxsize=4096)
def mapped(filter_: str, target: str, subject: str) -> str:
    """Return the new name of a NATS `subject` that matches `filter_`.

    The new name follows the pattern `target`. Each wildcard in `target` is replaced by what the corresponding wildcard
    in `filter_` matched.
    """
    wanted = filter_.split(".")
    tokens = subject.split(".", len(wanted) - 1)
    values = (token for want, token in zip(wanted, tokens, strict=True) if want in (ONE, REST))
    return ".".join([next(values) if token in (ONE, REST) else token for token in target.split(".")])


def is_stream_name(text: str) -> bool:
    """Return whether a NATS server can have a stream of this name."""
    return 0 < len(text.encode()) <= STREAM_NAME_BYTES_MAX and set(text).isdisjoint(" \t\r\n\f.*>/\\")


def overlap(first: str, second: str) -> bool:
    """Return whether some subject matches both filters. For a literal subject, use `matches` instead."""
    a = first.split(".")
    b = second.split(".")
    for one, other in zip(a, b, strict=False):
        if REST in (one, other):
            return True
        if one != other and ONE not in (one, other):
            return False
    return len(a) == len(b)


def covers(wide: str, narrow: str) -> bool:
    """Return whether every subject that matches `narrow` also matches `wide`."""
    a = wide.split(".")
    b = narrow.split(".")
    for place, want in enumerate(a):
        if want == REST:
            return len(b) > place
        if place >= len(b) or b[place] == REST or (want != ONE and want != b[place]):
            return False
    return len(a) == len(b)


def intersection(first: str, second: str) -> str | None:
    """Return the filter for the subjects that match both filters, or `None` if there are none."""
    a = first.split(".")
    b = second.split(".")
    shared: list[str] = []
    for place in range(max(len(a), len(b))):
        if place < len(a) and a[place] == REST:
            return ".".join([*shared, *b[place:]]) if place < len(b) else None
        if place < len(b) and b[place] == REST:
            return ".".join([*shared, *a[place:]]) if place < len(a) else None
        if place >= len(a) or place >= len(b):
            return None
        if a[place] != b[place] and ONE not in (a[place], b[place]):
            return None
        shared.append(b[place] if a[place] == ONE else a[place])
    return ".".join(shared)


def uncovered(filters: Iterable[str], share: Sequence[str]) -> list[str]:
    """Return those of `filters` that no filter of `share` covers."""
    return [narrow for narrow in filters if not any(covers(wide, narrow) for wide in share)]


def without_covered(filters: Iterable[str]) -> tuple[str, ...]:
    """Return the filters sorted, without duplicates and without those that another filter covers."""
    distinct = sorted(set(filters))
    return tuple(one for one in distinct if not any(other != one and covers(other, one) for other in distinct))


def common_filter(filters: Iterable[str]) -> str:
    """Return one filter that covers all given filters: their common leading tokens, then `>`."""
    all_tokens = [one.split(".") for one in filters]
    if len(all_tokens) == 1:
        return ".".join(all_tokens[0])
    shared = []
    for tokens in zip(*all_tokens, strict=False):
        if len(set(tokens)) > 1 or tokens[0] == REST:
            break
        shared.append(tokens[0])
    if any(len(tokens) == len(shared) for tokens in all_tokens):
        shared.pop()  # `>` needs at least one token
    return ".".join([*shared, REST])
