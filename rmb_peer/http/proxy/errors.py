"""The proxy's own error responses, and the HTTP status for each failed call. No I/O."""

import re

from rmb_peer.protocol.causes import Cause, site_cause
from rmb_peer.queues.lists.no_worker import NO_WORKER
from rmb_peer.runtime.display.error_text import clock_hint, with_run_warning, without_wire_prefix
from rmb_peer.runtime.display.printable import printable
from rmb_peer.sdk.errors import CallError, NoAnswer, NotTaken, RelayError, RemoteError, StoreUnavailable

ERROR_HEADER = "X-Rmb-Error"
"""Marks a response that is not the service's own. Its value is the RMB error code, or `proxy`."""

_TIMEOUT = "Check with `rmb-peer commands SITE` that the service runs, or raise --timeout."
_BY_CODE = {
    102: (504, "Check the clocks of both sites, and that the service has enough workers."),
    103: (404, "`rmb-peer peers` lists the sites."),
    400: (400, "Correct the request."),
    403: (403, "The other site's operator can add this site to `allow`: in the command's [[serve]] table, if any."),
    404: (404, "`rmb-peer commands SITE` lists the commands of a site."),
    413: (413, "Send or request less data."),
    429: (429, "Try again later."),
    504: (504, _TIMEOUT),
}
_ASK_OPERATOR = "The other site's operator finds the cause in the log of the service or gateway."
_RETRY_ADVICE = re.compile(r"[:;] [^:;]*(try again|call again|close one|request it as a stream).*")


class ProxyError(Exception):
    """A request that the proxy ends with an error response of its own.

    Attributes:
        status: the HTTP status.
        text: the cause and what to do, on one line.
        code: the value of `ERROR_HEADER`.
        may_have_run: whether the request may have reached the service, which the text then says. This is assumed for
            502 and 504, unless `not_sent` is given.
    """

    def __init__(self, status: int, text: str, code: int | None = None, *, not_sent: bool = False) -> None:
        self.status = status
        self.may_have_run = status in (502, 504) and not not_sent
        self.text = printable(with_run_warning(text) if self.may_have_run else text)
        self.code = "proxy" if code is None else str(code)
        super().__init__(self.text)

    def headers(self) -> dict[str, str]:
        """Return the response's headers. The body may quote a remote site, so a browser must show it as text."""
        headers = {
            ERROR_HEADER: self.code,
            "Content-Type": "text/plain; charset=utf-8",
            "X-Content-Type-Options": "nosniff",
            "Cache-Control": "no-store",
        }
        if self.status == 401:
            headers["WWW-Authenticate"] = 'Basic realm="rmb-peer proxy", charset="UTF-8"'
        if self.status == 429:
            headers["Retry-After"] = "1"
        if self.may_have_run:
            headers["X-Should-Retry"] = "false"  # several API clients otherwise repeat a POST after any 5xx
        return headers


def failed_call(error: CallError, timeout_s: float = 0, *, not_sent: bool = False) -> ProxyError:
    """Return the error response for a call that a gateway, a relay or the service's worker ended.

    `not_sent` means that the call did not carry the client's request.
    """
    text = without_wire_prefix(str(error)).rstrip(".")
    if isinstance(error, NotTaken):
        status = 504
        advice = "Start this site's gateway. The request was not sent."
    elif isinstance(error, NoAnswer):
        status = 504
        advice = _TIMEOUT
    elif error.cause is Cause.RESPONSE_LIMIT:
        status = 502
        advice = _ASK_OPERATOR
    elif error.cause is Cause.NO_WORKER:  # clients take 404 for a missing resource
        status = 503
        advice = f"{_BY_CODE[NO_WORKER][1]} With --wait-for-service, clients wait for a stopped service."
    elif error.code in _BY_CODE:
        status, advice = _BY_CODE[error.code]
    elif isinstance(error, RelayError):
        status = 502
        advice = "`rmb-peer peers` shows whether the site is online."
    elif isinstance(error, RemoteError):
        status = 502
        advice = _ASK_OPERATOR
    else:
        status = 502
        advice = "Run `rmb-peer doctor`."
    not_sent |= status < 500 or not error.may_have_run
    cause = text if not_sent else _RETRY_ADVICE.sub("", text)
    hint = clock_hint(text, error.seconds, timeout_s) if error.cause is Cause.EXPIRED else ""
    return ProxyError(status, f"{cause}{hint}." if hint else f"{cause}. {advice}", error.code, not_sent=not_sent)


def failed_connection(code: int, text: str) -> ProxyError:
    """Return the error response for a connection that was reset."""
    status, advice = _BY_CODE[code] if code in (400, 403, 429, 504) else (502, _ASK_OPERATOR)
    return ProxyError(status, f"{text.rstrip('.')}. {advice}", code, not_sent=not site_cause(code, text).may_have_run)


def redis_failed(error: StoreUnavailable, *, not_sent: bool = False) -> ProxyError:
    """Return the error response for an unreachable Redis."""
    text = f"{str(error).removesuffix(error.outcome).rstrip('. ')}. Start this site's gateway, or correct --redis."
    not_sent |= error.not_sent
    return ProxyError(502, f"{text} The request was not sent." if not_sent else text, not_sent=not_sent)
