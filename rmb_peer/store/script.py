"""Lua scripts whose constant arguments are packed once."""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha1

from rmb_peer.store.address import Command
from rmb_peer.store.connection import Packed, pack


class Script:
    """One script with its keys and settings.

    Attributes:
        load: the command that loads it.
        words: the beginning of the command that runs it.
    """

    def __init__(self, source: str, key_names: Sequence[str], settings: Sequence[str | int] = ()) -> None:
        """Describe a script.

        Args:
            source: in Lua.
            key_names: KEYS.
            settings: the first of ARGV, the same every time.
        """
        digest = sha1(source.encode(), usedforsecurity=False).hexdigest()
        self.load: Command = ("SCRIPT", "LOAD", source)
        self.words: Command = ("EVALSHA", digest, len(key_names), *key_names, *settings)
        ((packed),) = pack(self.words)
        self._beginning = packed.partition(b"\r\n")[2]
        self._head_for = lru_cache(self._head)

    def packed(self, arguments: Command, large: bool = False) -> Packed:
        """The command that runs it.

        Args:
            arguments: the rest of ARGV, at least one.
            large: see `pack`.
        """
        pieces = pack(arguments, large)
        head, own_head_bytes = self._head_for(len(arguments))
        pieces[0] = head + pieces[0][own_head_bytes:]
        return pieces

    def _head(self, count: int) -> tuple[bytes, int]:
        """What comes before so many arguments, and how many bytes `pack` has put there."""
        return b"*%d\r\n%b" % (len(self.words) + count, self._beginning), len(b"*%d\r\n" % count)


class KeyedScript:
    """A script whose keys differ from call to call.

    Attributes:
        source: in Lua.
        load: the command that loads it.
    """

    def __init__(self, source: str) -> None:
        """Describe a script.

        Args:
            source: in Lua.
        """
        self.source = source
        self.load: Command = ("SCRIPT", "LOAD", source)
        self._digest = sha1(source.encode(), usedforsecurity=False).hexdigest()

    def packed(self, keys: Command, arguments: Command, large: bool = False) -> Packed:
        """The command that runs it.

        Args:
            keys: KEYS.
            arguments: ARGV.
            large: see `pack`.
        """
        return pack(("EVALSHA", self._digest, len(keys), *keys, *arguments), large)
