"""A fence that keeps the former holder of a lease from changing Redis, at no cost per command.

Each connection of a holder takes a name and then checks that the lease is still the holder's, before it sends anything
else. A successor acquires the lease and then closes the connections that have a former holder's name. So a connection
either fails the check, or was named in time to be closed. Closing it also discards its blocked and unread commands.
"""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from rmb_peer.store.errors import FENCED

if TYPE_CHECKING:
    from rmb_peer.store.adapter import RedisAdapter

_CHECK = f"""
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return redis.error_reply('{FENCED} this process has lost its lease') end
return redis.call('PERSIST', KEYS[2])
"""
"""Lua script that fails unless the caller holds the lease.

PERSIST changes nothing, but counts as a write. A replica therefore rejects the connection, which a successor on the
primary could not close.
"""


def state_key(key: str) -> str:
    """Return the key of the hash that holds the last epoch of the lease `key`."""
    return f"{key}:state"


@dataclass(frozen=True, slots=True)
class Fence:
    """The right to use Redis during one term of a lease.

    Attributes:
        key: the lease's Redis key.
        token: the value of that key during this term.
        epoch: the term's number, which is greater than that of every earlier term.
        client_name: the name of this term's connections.
    """

    key: str
    token: str
    epoch: int
    client_name: str

    @property
    def check(self) -> tuple[str | int, ...]:
        """The command that a new connection sends after it has taken its name and selected its database."""
        return "EVAL", _CHECK, 2, self.key, state_key(self.key), self.token

    def apply(self, redis: "RedisAdapter") -> "RedisAdapter":
        """Put a client that has not connected yet behind the fence, and return it.

        This also covers every `StoreClient` on `StoreAddress.of(redis)`. After the term, their commands fail with
        `exceptions.ConnectionError`.
        """
        address = redis.store.address
        hello = (*address.hello, ("CLIENT", "SETNAME", self.client_name), self.check)
        redis.store.address = replace(address, hello=hello)
        return redis
