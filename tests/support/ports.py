"""Loopback ports that refuse connections. They stay bound for the whole run, so that nothing listens on them."""

import atexit
import socket


def reserve() -> int:
    holder = socket.socket()
    holder.bind(("127.0.0.1", 0))
    atexit.register(holder.close)
    return holder.getsockname()[1]


CLOSED, CLOSED_2 = reserve(), reserve()
