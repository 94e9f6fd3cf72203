"""Opens the relay's listening sockets."""

import socket

from rmb_peer.runtime.network.address import address_text

BACKLOG = 1024
"""Listen backlog, sized for all clients reconnecting at once; the kernel caps it (net.core.somaxconn)."""

_ANY = ("::", "")


def listen(host: str, port: int, *, shared: bool = False) -> socket.socket:
    """Create a listening socket. `::` and the empty host mean all IPv6 and IPv4 addresses.

    Args:
        host, port: the address to bind.
        shared: set SO_REUSEPORT, so that the kernel distributes connections among several processes.

    Raises:
        OSError: the address cannot be used.
    """
    if host in _ANY:
        if socket.has_dualstack_ipv6():
            return socket.create_server(
                ("::", port), family=socket.AF_INET6, backlog=BACKLOG, dualstack_ipv6=True, reuse_port=shared
            )
        return socket.create_server(("0.0.0.0", port), backlog=BACKLOG, reuse_port=shared)  # noqa: S104  # the operator chose all addresses
    family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    return socket.create_server((str(address[0]), port), family=family, backlog=BACKLOG, reuse_port=shared)


def reserve(host: str, port: int) -> socket.socket:
    """Reserve the address that the worker processes will share; return a bound socket that does not listen.

    An exclusive bind first checks that the address is free. With SO_REUSEPORT alone, a second relay could bind the same
    address by mistake.

    Raises:
        OSError: the address cannot be used.
    """
    with listen(host, port) as probe:
        family = probe.family
        taken = probe.getsockname()
        dual = family == socket.AF_INET6 and not probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    reserved = socket.socket(family, socket.SOCK_STREAM)
    try:
        if family == socket.AF_INET6:
            reserved.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(not dual))
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        reserved.bind(taken)
    except OSError:
        reserved.close()
        raise
    return reserved


def address_of(listener: socket.socket) -> str:
    """Return the `host:port` to which the socket is bound."""
    return address_text(*listener.getsockname()[:2])


def local_address_of(listener: socket.socket) -> str:
    """Return the `host:port` at which a local client reaches the socket."""
    return local_address(*listener.getsockname()[:2])


def local_address(host: str, port: int) -> str:
    """Return the `host:port` at which a local client reaches a server that listens on `host`."""
    return address_text("127.0.0.1" if host in (*_ANY, "0.0.0.0") else host, port)  # noqa: S104 - compared, not bound
