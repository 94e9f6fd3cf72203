"""Redis Lua scripts, with their constant arguments encoded once."""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha1

from rmb_peer.store.address import Command
from rmb_peer.store.connection import Packed, pack


def with_source(packed: Packed, load: Command) -> Packed:
    """Turn an encoded EVALSHA into an EVAL, which no SCRIPT FLUSH can defeat. `load` is the script's SCRIPT LOAD."""
    count, *_, rest = packed[0].split(b"\r\n", 5)  # the name and the digest take two lines each
    (start,) = pack(("EVAL", load[-1]))
    return [count + start.removeprefix(b"*2") + rest, *packed[1:]]


class Script:
    """A Redis Lua script whose KEYS and first ARGV values are the same in every call, and so are encoded only once.

    Attributes:
        load: the SCRIPT LOAD command.
        words: the constant start of the EVALSHA command.
    """

    def __init__(self, source: str, key_names: Sequence[str], settings: Sequence[str | bytes | int] = ()) -> None:
        """Encode the constant part of the script's EVALSHA command.

        Args:
            source: the Lua source.
            key_names: KEYS.
            settings: the leading ARGV values, which are the same for every call.
        """
        digest = sha1(source.encode(), usedforsecurity=False).hexdigest()
        self.load: Command = ("SCRIPT", "LOAD", source)
        self.words: Command = ("EVALSHA", digest, len(key_names), *key_names, *settings)
        ((packed),) = pack(self.words)
        self._beginning = packed.partition(b"\r\n")[2]
        self._head_for = lru_cache(self._head)

    def packed(self, arguments: Command, large: bool = False) -> Packed:
        """Return the RESP-encoded EVALSHA command that runs this Lua script once.

        Args:
            arguments: the ARGV values that follow the constant ones given to the constructor; at least one.
            large: avoid copying large arguments; see `pack`.
        """
        pieces = pack(arguments, large)
        head, own_head_bytes = self._head_for(len(arguments))
        pieces[0] = head + pieces[0][own_head_bytes:]
        return pieces

    def _head(self, count: int) -> tuple[bytes, int]:
        """Return the RESP-encoded start of this script's EVALSHA command, and a number of bytes to skip.

        `count` arguments will follow that start. `pack` encodes them separately, as an array. The bytes to skip are
        that array's header.
        """
        return b"*%d\r\n%b" % (len(self.words) + count, self._beginning), len(b"*%d\r\n" % count)


class KeyedScript:
    """A Lua script whose keys differ from call to call.

    Attributes:
        source: the Lua source.
        load: the SCRIPT LOAD command.
    """

    def __init__(self, source: str) -> None:
        self.source = source
        self.load: Command = ("SCRIPT", "LOAD", source)
        self._digest = sha1(source.encode(), usedforsecurity=False).hexdigest()

    def packed(self, keys: Command, arguments: Command, large: bool = False) -> Packed:
        """Return the RESP-encoded EVALSHA command that runs this Lua script once.

        Args:
            keys: the Redis keys that the script gets as KEYS.
            arguments: the values that it gets as ARGV.
            large: avoid copying large arguments; see `pack`.
        """
        return pack(("EVALSHA", self._digest, len(keys), *keys, *arguments), large)
