"""A check that this machine can bind a member's listen address."""

import errno
import socket

from rmb_peer.px.settings import Settings
from rmb_peer.runtime.network.address import address_text


def address_problem(settings: Settings) -> str:
    """Return why this machine cannot listen on the host of `me.addr`, or an empty string. The port is not tried."""
    address = address_text(settings.host, settings.port)
    try:
        family, kind, _, _, local = socket.getaddrinfo(settings.host or "0.0.0.0", 0, type=socket.SOCK_DGRAM)[0]  # noqa: S104
        with socket.socket(family, kind) as probe:
            probe.bind(local)
    except UnicodeError:
        return f"me.addr is {address}, which is not a valid host name"
    except OSError as error:
        if error.errno != errno.EADDRNOTAVAIL:
            return f"me.addr is {address}, which cannot be used: {error.strerror}"
        every = address_text("::" if ":" in settings.host else "0.0.0.0", settings.port)  # noqa: S104
        return (
            f"me.addr is {address}, but this machine does not have that address. Behind NAT, as in most clouds, "
            f'set me.addr to "{every}" and keep the public address in `servers` of the other members'
        )
    return ""
