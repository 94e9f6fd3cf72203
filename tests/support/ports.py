"""Loopback ports for tests. Prefer port 0; these are for a port that must be known before its server runs."""

import atexit
import random
import socket
from collections import deque
from contextlib import ExitStack, suppress

HOST = "127.0.0.1"
_PORTS = range(10_000, 20_000)  # below those that the product chooses and those that the system hands out
_HELD_MAX = 200  # far more than one test uses; older ports are released, so that a long run has descriptors left
_held: deque[socket.socket] = deque()


def reserve() -> int:
    """Return a port that refuses connections for the whole run."""
    holder = socket.socket()
    holder.bind((HOST, 0))
    atexit.register(holder.close)
    return holder.getsockname()[1]


def server_port() -> int:
    """Return a port for TCP and UDP that no other test gets, also before its server starts and while it restarts.

    A socket stays bound to it without listening. Only a server that sets `SO_REUSEADDR`, as all do, can bind it too.
    """
    for port in random.SystemRandom().sample(_PORTS, 100):
        with ExitStack() as stack, socket.socket(type=socket.SOCK_DGRAM) as udp, suppress(OSError):
            holder = stack.enter_context(socket.socket())
            holder.bind((HOST, port))
            udp.bind((HOST, port))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # only now: the bind had to be exclusive
            stack.pop_all()
            _held.append(holder)
            if len(_held) > _HELD_MAX:
                _held.popleft().close()
            return port
    raise OSError("no loopback port is free")


@atexit.register
def _release() -> None:
    while _held:
        _held.pop().close()


CLOSED, CLOSED_2 = reserve(), reserve()
