"""The warning for a program that has fallen back to the default Redis, which may be a developer's own."""

import logging
import socket
from contextlib import suppress

from rmb_peer.queues import keys
from rmb_peer.runtime.configuration.site_files import advice_on_site_above
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.site_redis import GuessedUrl
from rmb_peer.store.connection import pack

_CHECK_S = 0.5
_REPLY_BYTES_MAX = 512


def warn_if_unused(url: str) -> None:
    """Warn, once for each `GuessedUrl`, if no gateway has used its Redis.

    If that Redis does not respond, the program reports it, and the warning only names a site in a parent directory.
    The check blocks for one round trip on loopback, because an `await` could reorder a program's first requests.
    """
    if not isinstance(url, GuessedUrl) or url.is_checked:
        return
    url.is_checked = True
    is_used = _is_used(url.address)
    if is_used:
        return
    advice = advice_on_site_above()
    if is_used is False:
        advice = advice or "Start the program with `rmb-peer exec`, or name your gateway's Redis in RMB_REDIS"
        event(get_logger("site"), logging.WARNING, f"no rmb-peer gateway has used {url}, the default Redis. {advice}")
    elif advice:
        event(get_logger("site"), logging.WARNING, f"no site is selected, so {url} is used. {advice}")


def _is_used(address: tuple[str, int]) -> bool | None:
    """Return whether the Redis at `address` has a gateway's keys; `None` if it does not say."""
    with suppress(OSError), socket.create_connection(address, _CHECK_S) as server:
        server.sendall(b"".join(pack(("EXISTS", *keys.GATEWAY_TRACES))))
        if (reply := server.recv(_REPLY_BYTES_MAX)).startswith(b":"):
            return not reply.startswith(b":0")
    return None
