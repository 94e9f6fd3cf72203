"""Rented Redis servers, imitated from their documentation by a proxy before a real Valkey."""

import re
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from hashlib import sha1
from weakref import WeakKeyDictionary

from hiredis import Reader, pack_command

from tests.support.ports import server_port
from tests.support.services import valkey
from tests.support.tcp_proxy import TcpProxy

MB = 1000 * 1000

_SHORTER_INFO = """
local lines = {}
for line in redis.call("INFO", unpack(ARGV, 2)):gmatch("[^\\n]*\\n") do
  if not ARGV[1]:find(" " .. line:match("^[%w_]*") .. " ", 1, true) then lines[#lines + 1] = line end
end
return table.concat(lines)
"""


@dataclass(frozen=True)
class Plan:
    """How a provider differs from a plain server.

    Attributes:
        settings: the server's configuration.
        lacks: the commands that do not exist, each with or without its subcommand.
        hides: the fields that INFO leaves out.
        not_in_scripts: the commands that scripts may not call.
        request_bytes_max: a larger command is rejected.
    """

    settings: dict[str, str] = field(default_factory=dict)
    lacks: tuple[str, ...] = ()
    hides: tuple[str, ...] = ()
    not_in_scripts: tuple[str, ...] = ()
    request_bytes_max: int = 512 * MB


HIDDEN_MEMORY = ("maxmemory", "maxmemory_human", "maxmemory_policy", "total_system_memory")

PLANS = {
    "elasticache": Plan({"maxmemory": "100mb", "maxmemory-policy": "volatile-lru"}, lacks=("CONFIG",)),
    "heroku": Plan({"maxmemory": "25mb", "maxclients": "22", "timeout": "300"}, lacks=("CONFIG",)),
    "memorystore": Plan({"maxmemory": "100mb"}, lacks=("CLIENT", "CONFIG")),
    "redis-cloud": Plan({"maxmemory": "30mb"}, ("CLIENT PAUSE", "CONFIG"), HIDDEN_MEMORY, not_in_scripts=("INFO",)),
    "upstash": Plan({"maxmemory": "256mb"}, lacks=("CONFIG", "MEMORY"), request_bytes_max=10 * MB),
    "without-info": Plan(lacks=("CONFIG", "HELLO", "INFO", "MEMORY"), not_in_scripts=("INFO",)),
}
"""Heroku allows 20 clients; the test itself holds two more."""


class Provider(TcpProxy):
    """The proxy. Clients use `url`, while `redis` reaches the server directly.

    Attributes:
        error_for: returns the error reply for a command's words, or `None` to pass it on. A test may replace it.
    """

    def __init__(self, port, redis, plan):
        super().__init__(port, server_port())
        self.redis = redis
        self.url = f"redis://127.0.0.1:{self.port}"
        self.error_for = lambda words: None
        self._plan = plan
        self._readers = WeakKeyDictionary()
        self._digests = {}

    async def to_server(self, data, connection):
        reader = self._readers.setdefault(connection, Reader())
        reader.feed(data)
        return b"".join(pack_command(tuple(self._changed(words))) for words in iter(reader.gets, False))

    def _changed(self, words):
        name = b" ".join(words[:2])[:40].upper().decode(errors="replace") + " "
        if error := self.error_for(words) or self._own_error(name, words):
            return "EVAL_RO", "return {err = ARGV[1]}", 0, error  # the server sends it, so it keeps its place
        if name.startswith("INFO ") and self._plan.hides:
            return "EVAL_RO", _SHORTER_INFO, 0, f" {' '.join(self._plan.hides)} ", *words[1:]
        if name.startswith(("EVAL ", "EVAL_RO ")):
            words[1] = self._restricted(words[1])
        elif name == "SCRIPT LOAD ":
            words[2] = self._restricted(words[2])
        elif name.startswith("EVALSHA"):
            words[1] = self._digests.get(words[1], words[1])
        return words

    def _own_error(self, name, words):
        if name.startswith(tuple(f"{lacked} " for lacked in self._plan.lacks)):
            return f"ERR unknown command '{words[0].decode()}'"
        return "ERR max request size exceeded" if sum(map(len, words)) > self._plan.request_bytes_max else None

    def _restricted(self, source):
        """Return a script that calls REPLCONF, which no script may, in place of each forbidden command."""
        changed = source
        for command in self._plan.not_in_scripts:
            changed = re.sub(rb"""(call\(["'])%b\b""" % command.encode(), rb"\1REPLCONF", changed)
        self._digests[_digest(source)] = _digest(changed)
        return changed


def _digest(source):
    return sha1(source, usedforsecurity=False).hexdigest().encode()


@asynccontextmanager
async def rented(folder, plan):
    """A `Provider` with a server of its own."""
    folder.mkdir()
    port = server_port()
    async with valkey(folder, port) as (_, redis):
        for name, value in ({"maxmemory": "0"} | plan.settings).items():
            await redis.config_set(name, value)
        async with Provider(port, redis, plan) as provider:
            yield provider
