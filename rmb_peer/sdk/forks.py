"""Fork safety for clients, for example in the workers of a pre-forking web server.

A child inherits connections and event loops that its parent still uses. Even closing them would disturb the parent,
because both processes share the event loop's I/O selector. The child therefore leaves them untouched and creates its
own.
"""

import os
import threading
from typing import Protocol
from weakref import WeakSet


class Forkable(Protocol):
    """An object whose connections must be reset in a forked child."""

    def forked(self) -> object:
        """Drop the inherited connections in a forked child, so that the object opens new ones.

        Return the dropped connections. The caller must keep a reference to them, because garbage collection would close
        them for the parent too.
        """
        ...


_alive: WeakSet[Forkable] = WeakSet()
_inherited: list[object] = []
"""Connections and other objects that this forked child inherited from its parent process.

They are kept referenced forever, because garbage-collecting them would close the parent's connections.
"""
_pid = os.getpid()
_locks: dict[int, threading.RLock] = {}
"""A lock for each process id, because an inherited lock may be held forever."""


def watch(client: Forkable) -> None:
    """Register a client, by weak reference, so that its `forked` method is called in each child process."""
    notice()
    _alive.add(client)


def notice() -> None:
    """Reset the clients if this is a new child. Call it before using one: a fork in C, as by uWSGI, runs no handler."""
    global _pid
    if (pid := os.getpid()) != _pid:
        with _locks.setdefault(pid, threading.RLock()):
            if pid != _pid:
                _inherited.extend([client.forked() for client in _alive])
                _pid = pid


if hasattr(os, "register_at_fork"):  # not on Windows, which has no fork
    os.register_at_fork(after_in_child=notice)
