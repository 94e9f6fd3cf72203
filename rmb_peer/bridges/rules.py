"""How `allow` and `deny` of the gateway's file apply to the bridge of the same file."""

from dataclasses import dataclass
from typing import Protocol

VERSION = "rmb.version"


class RuleList(Protocol):
    """Parsed rules; see `gateway.access.Access`."""

    def permits(self, twin: int, command: str) -> bool:
        """Whether a twin may send a command."""
        ...

    def names(self, command: str) -> bool:
        """Whether an `allow` rule matches the command with a pattern other than `*`."""
        ...


@dataclass(frozen=True)
class Rules:
    """The two lists; `None` for one that is empty.

    `deny` always applies. `readers` is the allow list of a bridge, so `allow` restricts only the commands that it
    names: a list written for the services of the gateway does not lock readers out.
    """

    allow: RuleList | None = None
    deny: RuleList | None = None

    def permits(self, twin: int, command: str) -> bool:
        """Whether a request passes the rules; `readers` is checked afterwards."""
        if self.deny is not None and not self.deny.permits(twin, command):
            return False
        if self.allow is None or not (command == VERSION or self.allow.names(command)):
            return True
        return self.allow.permits(twin, command)
