"""Suggestions for a next request: the twins and commands that a gateway called recently, and its own services."""

from dataclasses import dataclass, field
from typing import Any

from redis import Redis

from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.protocol.cancellation import CANCEL_COMMAND
from rmb_peer.protocol.discovery import COMMANDS_COMMAND, PEERS_COMMAND
from rmb_peer.queues import keys
from rmb_peer.queues.records.journal_chunks import unpack

CHUNKS_MAX = 50
"""Maximum number of batches of events read from the gateway's event journal to find recent calls.

That covers a few seconds of a busy gateway, or days of a quiet one.
"""


@dataclass(slots=True)
class RecentCalls:
    """Recently called twins and commands, as suggestions for a next request. Dicts serve as ordered sets.

    Attributes:
        twins: the twins that were called, each with the commands that were called on it.
        own_twin: the gateway's twin id; empty before its first start.
        own_commands: the commands that local services have announced.
        names: the site names that the gateway has verified, by twin id.
        has_run: whether a gateway has ever published its state in this Redis.
    """

    twins: dict[str, dict[str, None]] = field(default_factory=dict)
    own_twin: str = ""
    own_commands: list[str] = field(default_factory=list)
    names: dict[str, str] = field(default_factory=dict)
    has_run: bool = False

    def twin_of(self, site: str) -> str:
        """Return the twin id of a site name, or `site` itself if it is not a known name."""
        return next((twin for twin, name in self.names.items() if name == site), site)

    def commands_for(self, twin: str) -> list[str]:
        """Return the commands to suggest for a twin: those called on it, or else on any twin.

        For the gateway's own twin, return the commands of the local services.
        """
        if twin == self.own_twin:
            return self.own_commands
        return list(self.twins.get(twin) or {name: None for names in self.twins.values() for name in names})


def read_asked(redis: Redis) -> RecentCalls:
    """Return the twins and commands that the gateway called recently, and the commands that local services offer.

    The calls are read from the gateway's event log in Redis. Corrupt data is skipped.

    Raises:
        RedisError: Redis is unavailable.
    """
    client: Any = redis
    asked = RecentCalls(own_twin=(client.hget(keys.STATUS, "twin") or b"").decode(errors="replace"))
    asked.own_commands = sorted(name.decode(errors="replace") for name in client.smembers(keys.COMMANDS))
    asked.names = {str(twin): name for twin, name in StoreReader(redis).site_names().items()}
    asked.has_run = bool(client.exists(keys.STATUS_LIVE))
    for _, fields in client.xrevrange(keys.JOURNAL, count=CHUNKS_MAX):
        for event in reversed(unpack(fields.get(b"c", b"")) or []):
            command = event.fields.get("cmd")
            twins = event.fields.get("dst")
            if event.code == "taken" and isinstance(command, str) and _is_shown(command) and isinstance(twins, list):
                for site in twins:
                    if (twin := asked.twin_of(str(site))).isdecimal():
                        asked.twins.setdefault(twin, {})[command] = None
    return asked


def _is_shown(command: str) -> bool:
    """Return whether a command is worth suggesting: a single printable word that has no subcommand."""
    own = (PEERS_COMMAND, COMMANDS_COMMAND, CANCEL_COMMAND)
    return command.isprintable() and " " not in command and command not in own
