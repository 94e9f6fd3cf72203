"""Finds the commands in an application's bytes that could change its Redis user. No I/O.

No ACL can deny AUTH, HELLO and RESET, and each can select the default user, who has no password. Only the canonical
form of the Redis protocol is accepted, so that the server sees a command begin exactly where this module does.
"""

import re
from typing import NamedTuple

HELD_BYTES_MAX = 4096
"""Maximum size of a command that is held back for inspection. All others pass in pieces, at any size."""

_HEAD = re.compile(rb"\*([1-9]\d{0,8})\r\n(\$([1-9]\d?)\r\n([\w.-]+)\r\n)")
_HEAD_BEGUN = re.compile(rb"\r|\*|\*[1-9]\d{0,8}(\r(\n(\$\d{0,2}(\r(\n[\w.-]{0,99}\r?)?)?)?)?)?")
_SIZE = re.compile(rb"\$(0|[1-9]\d{0,9})\r\n")
_SIZE_BEGUN = re.compile(rb"(\$\d{0,10}\r?)?")
_CHANGES_USER = frozenset((b"AUTH", b"HELLO", b"RESET"))
_MALFORMED = "expected an array of bulk strings, as Redis libraries send it"


class CommandFilter:
    """Splits the bytes of one connection.

    Attributes:
        holds_all: whether every command is held back, as it must be until the login.
    """

    def __init__(self) -> None:
        self.holds_all = True
        self._data = b""
        self._at = 0
        self._words_left = 0
        self._bytes_left = 0

    def feed(self, data: bytes) -> None:
        """Add received bytes."""
        self._data = self._data[self._at :] + data
        self._at = 0

    def take(self) -> bytes | list[bytes]:
        """Return bytes that may pass, or the words of a command that is held back; empty if more input is needed.

        Raises:
            ValueError: the input is malformed.
        """
        data = self._data
        end = len(data)
        if self._at == end:
            return b""
        at = self._at + self._bytes_left  # beyond the end while a word is incomplete
        self._bytes_left = 0
        while at < end:
            if self._words_left:
                if (size := _SIZE.match(data, at) or _wait(_SIZE_BEGUN, data, at)) is None:
                    break
                at = size.end() + int(size[1]) + 2
                self._words_left -= 1
            elif data.startswith(b"\r\n", at):  # `redis-cli --pipe` sends an empty line
                if at > self._at:
                    break
                at = self._at = at + 2
            elif (head := _HEAD.match(data, at) or _wait(_HEAD_BEGUN, data, at)) is None:
                break
            elif int(head[3]) != len(head[4]):
                raise ValueError(_MALFORMED)
            elif not self.holds_all and head[4].upper() not in _CHANGES_USER:
                at = head.end()
                self._words_left = int(head[1]) - 1
            elif at > self._at:
                break
            else:
                return self._words(int(head[1]), head.start(2))
        if at > end:
            self._bytes_left = at - end
            at = end
        passed = data[self._at : at]
        self._at = at
        return passed

    def _words(self, count: int, at: int) -> list[bytes]:
        data = self._data
        words = []
        for _ in range(count):
            if (size := _SIZE.match(data, at) or _wait(_SIZE_BEGUN, data, at)) is None:
                return []
            at = size.end() + int(size[1]) + 2
            if at - self._at > HELD_BYTES_MAX:
                raise ValueError("log in first, with the URL from `rmb-peer app add`")
            if at > len(data):
                return []
            words.append(data[size.end() : at - 2])
        self._at = at
        return words


def _wait(begun: re.Pattern[bytes], data: bytes, at: int) -> re.Match[bytes] | None:
    """Return no match if more input can complete the data; otherwise raise `ValueError`."""
    if begun.fullmatch(data, at) is None:
        raise ValueError(_MALFORMED)
    return None


class Greeting(NamedTuple):
    """An AUTH or HELLO command.

    Attributes:
        credentials: nothing, a password, or a user and a password.
        hello: the HELLO command without them; empty for AUTH.
    """

    credentials: list[bytes]
    hello: list[bytes]


def read_greeting(words: list[bytes]) -> Greeting | None:
    """Parse a command; `None` unless it is a well-formed AUTH or HELLO."""
    if words[0].upper() != b"HELLO":
        return Greeting(words[1:], []) if words[0].upper() == b"AUTH" and len(words) in (2, 3) else None
    credentials = words[:0]
    hello = words[:2]
    rest = words[2:]
    while rest:
        if rest[0].upper() == b"AUTH" and len(rest) >= 3:
            credentials = rest[1:3]
            rest = rest[3:]
        elif rest[0].upper() == b"SETNAME" and len(rest) >= 2:
            hello = hello + rest[:2]
            rest = rest[2:]
        else:
            return None
    return Greeting(credentials, hello)
