"""Checks the password of an application. No I/O."""

import sys
from _operator import _compare_digest
from typing import NamedTuple

try:  # `hashlib` and `hmac` load OpenSSL, which adds a third to the forwarder's memory
    if sys.version_info >= (3, 12):
        from _sha2 import sha256  # type: ignore[import-not-found, unused-ignore]
    else:
        from _sha256 import sha256  # type: ignore[import-not-found, unused-ignore]
except ImportError:
    from hashlib import sha256


def digest_of(password: bytes) -> str:
    """Return a password's hash, as Redis computes it. Passwords are random, so a fast hash is enough."""
    return str(sha256(password).hexdigest())


class Account(NamedTuple):
    """What the forwarder knows of a login. `rules` are its ACL rules, separated by spaces."""

    user: str
    digest: str
    address: str
    rules: str

    def accepts(self, credentials: list[bytes]) -> bool:
        """Check a password, or a user and a password. With RESP3, a library that has no user sends `default`."""
        *user, password = credentials
        is_right = _compare_digest(digest_of(password).encode(), self.digest.encode())
        return is_right and user in ([], [b"default"], [self.user.encode()])
