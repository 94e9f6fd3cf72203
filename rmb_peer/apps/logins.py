"""The stored form of an application's login. No I/O."""

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import orjson

from rmb_peer.store.url import APP_USER_PREFIX

LOGINS = "rmb:apps"
"""Hash. By application: its `Login` as JSON."""

SEEN = b":seen"
"""An empty field that the gateway adds to `LOGINS`. A flush deletes it, and the removal of a login does not."""

CHANGED = "rmb:apps:changed"
APPLIED = "rmb:apps:applied:"
"""Channels. A command publishes a token to the first. The gateway applies `LOGINS`, and publishes to the second plus
that token why it cannot listen, as a JSON object by address."""

USER_PREFIX = APP_USER_PREFIX


class Login(NamedTuple):
    """An application's login.

    Attributes:
        name: the application's name.
        digest: see `rmb_peer.apps.passwords.digest_of`.
        address: the only place where it is admitted: `HOST:PORT`, or the absolute path of a socket.
        group: the id of the socket's Unix group; `None` for a port.
    """

    name: str
    digest: str
    address: str
    group: int | None

    @property
    def user(self) -> str:
        """The name of its Redis user."""
        return USER_PREFIX + self.name

    def encode(self) -> bytes:
        """Return the value to store."""
        return orjson.dumps({"sha256": self.digest, "address": self.address, "group": self.group})


def read_logins(stored: Mapping[bytes, bytes]) -> list[Login]:
    """Return the valid logins in the hash `LOGINS`, sorted by name."""
    found = []
    for name, value in sorted(stored.items()):
        with suppress(ValueError):
            match orjson.loads(value):
                case {"sha256": str(digest), "address": str(address), "group": int() | None as group}:
                    found.append(Login(name.decode(), digest, address, group))
    return found
