"""Tells a publisher that is switched off from a subscription that needs repair."""

from collections.abc import Iterable

from rmb_peer.bridges.restarts import short
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.protocol.causes import Cause
from rmb_peer.protocol.errors import LocalError, NoAnswer, RmbError


class Absence(str):
    """The text of an error which only means that the other bridge does not respond."""

    __slots__ = ()


class ExpiredUnread(NoAnswer):
    """A request that waited at a relay until it expired. The relay may report that just before the own timeout."""

    def __init__(self, twin: int) -> None:
        advice = "if that bridge runs, check that its relay runs, and both sites' clocks"
        LocalError.__init__(self, f"no answer from twin {twin} before the request expired: {advice}")


def has_expired_unread(error: RmbError, waited_s: float, timeout_s: float) -> bool:
    """Return whether a request has expired after waiting for its receiver. An early expiry means a wrong clock."""
    return error.cause is Cause.EXPIRED and waited_s > timeout_s / 2


def error_text(error: Exception) -> str:
    """Return an error as one short line, which is an `Absence` if the error's cause means that."""
    text = short(str(error))
    if isinstance(error, RmbError) and error.cause is Cause.EXPIRED:
        return f"{text}: the other bridge was not reached in time; check that its relay runs, and both sites' clocks"
    is_silent = isinstance(error, RmbError) and error.cause in (Cause.NO_ANSWER, Cause.OFFLINE)
    return Absence(text) if is_silent or isinstance(error, NoDirectLink) else text


def summary_of(text: str, errors: Iterable[str]) -> str:
    """Return `text`, as an `Absence` only if `errors` has no other kind of error."""
    return Absence(text) if text and all(isinstance(one, Absence) for one in errors if one) else str(text)
