"""Why a request has failed. The wire has only a code and a text, which are classified here when they arrive.

Released programs send and recognise these texts, so they must not be reworded.

The wire does not say whether an error of a site comes from its gateway or from a service. A text of a site therefore
counts only if it is one of rmb-peer's own sentences, from its start to its end, and has that sentence's code.
The called site keeps a handler from writing one that means "not run"; see `handlers_error`.
"""

import re
from enum import StrEnum


class Cause(StrEnum):
    """The cause of an error, as far as a decision depends on it."""

    OTHER = "other"
    OFFLINE = "offline"
    MAILBOX_FULL = "mailbox-full"
    UNTRUSTED_RELAY = "untrusted-relay"
    UNKNOWN_TWIN = "unknown-twin"
    DELETED_TWIN = "deleted-twin"
    NO_WORKER = "no-worker"
    NOT_STARTED = "not-started"
    EXPIRED = "expired"
    NO_ANSWER = "no-answer"
    RESPONSE_LIMIT = "response-limit"
    REJECTED = "rejected"

    @property
    def may_have_run(self) -> bool:
        """False only if this cause shows that no handler got the request."""
        return self not in _NOT_RUN


_NOT_RUN = (Cause.OFFLINE, Cause.UNKNOWN_TWIN, Cause.DELETED_TWIN, Cause.NO_WORKER, Cause.NOT_STARTED, Cause.REJECTED)


OFFLINE = "destination offline"
"""The text with which relays reject a `fail-fast` request for a twin that is not connected (spec rmb 6.6)."""

MAILBOX_FULL = "mailbox is full"
"""The words by which a relay says that only one receiver is behind."""

_OF_RELAYS = {
    OFFLINE: Cause.OFFLINE,
    MAILBOX_FULL: Cause.MAILBOX_FULL,
    "self-signed certificate": Cause.UNTRUSTED_RELAY,
    "message has expired": Cause.EXPIRED,
}

_Sentences = tuple[tuple[int | None, str, Cause], ...]
"""Rows of a code (`None` for any), a pattern for the whole text, and their cause."""

_OF_SITES: _Sentences = (
    (None, "(envelope validation error: )?message has expired", Cause.EXPIRED),
    (102, "request expired before the service took it", Cause.NOT_STARTED),
    (429, ".* has reached its limit of open streams, so the request was not run", Cause.NOT_STARTED),
    (502, "the ([a-zA-Z ]{1,20} the )?HTTP service .*; the request was not sent", Cause.NOT_STARTED),
    (503, "the service or its gateway has stopped: try again; the request was not run", Cause.NOT_STARTED),
    (413, "the service's (answer|part) was too large: .*", Cause.RESPONSE_LIMIT),
    (413, r"(a|the service's) part of \d+ bytes is too large: the limit is .*", Cause.RESPONSE_LIMIT),
    (413, r"the `shm` of the service's part is longer than \d+ characters", Cause.RESPONSE_LIMIT),
    (429, "the service pushed a part beyond its credit: .*", Cause.RESPONSE_LIMIT),
)

_OF_LOCAL_GATEWAY: _Sentences = (
    (102, ".*", Cause.EXPIRED),
    (103, ".* deleted.*", Cause.DELETED_TWIN),
    (103, ".*", Cause.UNKNOWN_TWIN),
    (106, f"e2e error: this message needs sealed format 2, .*: {OFFLINE}", Cause.OFFLINE),
    (502, "this site's gateway has stopped: try again; the request was not run", Cause.NOT_STARTED),
    (None, f"(remote relay rejected permanently: )?{OFFLINE}", Cause.OFFLINE),
    (None, ".*(message|request)( has)? expired.*", Cause.EXPIRED),  # other implementations use other codes
    (500, r"(other: )?\S+ was (last listed as )?twin \d+ \(fingerprint .*", Cause.REJECTED),  # a name in conflict
    (400, ".*", Cause.REJECTED),
    (413, ".*", Cause.REJECTED),
)

_NO_WORKER = "no worker for '.*': check the command, or start its service; the request was not run"


def relay_cause(text: str) -> Cause:
    """Classify an error of a relay, which may quote the next relay."""
    return next((cause for phrase, cause in _OF_RELAYS.items() if phrase in text), Cause.OTHER)


def site_cause(code: int, text: str) -> Cause:
    """Classify an error of the called site. A service's own text is `OTHER`."""
    return Cause.NO_WORKER if is_without_worker(code, text) else _find(_OF_SITES, code, text)


def handlers_error(code: int, text: str) -> tuple[int, str]:
    """Return a handler's error, extended if its caller would otherwise conclude that no handler has run."""
    return code, text if site_cause(code, text).may_have_run else f"{text} (passed on by the handler)"


def cause_of(source: str, code: int, text: str) -> Cause:
    """Classify an error by its `src`: "0" for a relay, "" for the local gateway, and otherwise a site."""
    if source == "0":
        return relay_cause(text)
    return site_cause(code, text) if source else _find(_OF_LOCAL_GATEWAY, code, text)


def is_without_worker(code: int, text: str) -> bool:
    """Return whether an error is the one for `need-worker`. Others have the same code."""
    return code == 404 and re.fullmatch(_NO_WORKER, text) is not None


def _find(sentences: _Sentences, code: int, text: str) -> Cause:
    for expected, pattern, cause in sentences:
        if expected in (None, code) and re.fullmatch(pattern, text, re.DOTALL):
            return cause
    return Cause.OTHER
