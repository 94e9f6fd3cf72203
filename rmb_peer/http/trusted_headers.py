"""The request headers that servers trust because a reverse proxy sets them. A caller could forge each of them."""

import logging
import re
from collections.abc import Iterable

from rmb_peer.http.messages import BadHttpMessage, normal_name
from rmb_peer.runtime.logs import event, get_logger

WARNED_MAX = 100
"""Number of removed headers that are logged once as a warning. Further ones are logged at the level INFO."""

_NAME_CHARS_MAX = 64

_METHOD = re.compile(r"x-http-method(-override)?|x-method-override")
_PATH = re.compile(r"x-http-destinationurl|x-override-url|x-path-info|x-invoke-path")
"""Without one of these or of `_METHOD`, a request means something else, so it is rejected."""

_EARLIER_HOP = re.compile(
    r"forwarded.*|proxy|x-forwarded.*|x-original-.*|x-rewrite-.*|x-host|x-http-host-override|path-info"
    r"|(x-)?(script-name|request-uri|unencoded-url)|x-(url-)?scheme|x-envoy-.*|x-accel-.*"
    r"|x-sendfile-type|x-middleware-subrequest|x-matched-path|(x-)?remote-(addr|host)"
    r"|(.*-)?(client|real|connecting|originating|remote|proxyuser)-?ip(v6)?|cf-pseudo-ipv4|x-appengine-user-.*"
    r"|(x-)?remote-(user.*|groups?|name|email|extra-.*)|(.*-)?authenticated-user.*|x-auth-request-.*"
    r"|x-webauth-.*|x-authentik-.*|x-ms-client-principal.*|tailscale-user-.*|(x-)?ssl-client-.*|(x-)?client-cert.*"
)
"""Reverse proxies add these to every request, to say how it has reached them and from whom. They are removed."""

_LOG = get_logger("serve")


class TrustedHeaders:
    """Decides which of these headers reach the service. A name may end with `*`, and the longest match applies."""

    def __init__(self, passed: Iterable[str] = (), dropped: Iterable[str] = ()) -> None:
        self._passes = {name.lower(): True for name in passed} | {name.lower(): False for name in dropped}
        self._warned: set[str] = set()

    def passes_by_name(self, name: str) -> bool:
        """Return whether the operator has passed this very header, without a `*`."""
        return self._passes.get(name.lower(), False)

    def keeps(self, name: str, value: str, method: str) -> bool:
        """Return whether the service gets a header. Raise `BadHttpMessage` if the request must not run without it."""
        if not is_trusted(name):
            return True
        lower = name.lower()  # not `normal_name`: a login proxy that sets Remote-User lets a client's Remote_User pass
        matches = [one for one in self._passes if one == lower or (one[-1] == "*" and lower.startswith(one[:-1]))]
        if matches:
            return self._passes[lower if lower in matches else max(matches, key=len)]
        normal = normal_name(name)
        shown = lower[:_NAME_CHARS_MAX]
        advice = f"give serve --pass-header {shown} if every caller may set it, or --drop-header {shown}"
        if value and (_PATH.fullmatch(normal) or (_METHOD.fullmatch(normal) and value.upper() != method)):
            raise BadHttpMessage(f"the header {shown} sets the method or path; omit it, or {advice}")
        if shown not in self._warned:
            if has_room := len(self._warned) < WARNED_MAX:
                self._warned.add(shown)
            level = logging.WARNING if has_room else logging.INFO
            event(_LOG, level, "removing a header from requests", header=shown, advice=advice)
        return False


def is_trusted(name: str) -> bool:
    """Return whether a header reaches the service only if the operator passes it."""
    normal = normal_name(name)
    return any(names.fullmatch(normal) for names in (_METHOD, _PATH, _EARLIER_HOP))
