"""Application of the gateway's `allow` and `deny` rules to the bridge that is configured in the same file."""

from dataclasses import dataclass
from typing import Protocol

VERSION = "rmb.version"


class RuleList(Protocol):
    """The interface of a parsed list of access rules, as implemented by `gateway.access.Access`."""

    def permits(self, twin: int, command: str) -> bool:
        """Return whether the rules let a twin send a command."""
        ...

    def names(self, command: str) -> bool:
        """Return whether an `allow` rule matches the command with a pattern other than `*`."""
        ...


@dataclass(frozen=True)
class Rules:
    """The gateway's `allow` and `deny` rule lists as applied to a bridge; an empty list is `None`.

    `deny` always applies. `readers` is the allow list of a bridge, so `allow` restricts only the commands that it
    names: a list written for the services of the gateway does not lock readers out.
    """

    allow: RuleList | None = None
    deny: RuleList | None = None

    def permits(self, twin: int, command: str) -> bool:
        """Return whether a twin's command passes the `allow` and `deny` rules; `readers` is checked separately."""
        if self.deny is not None and not self.deny.permits(twin, command):
            return False
        if self.allow is None or not (command == VERSION or self.allow.names(command)):
            return True
        return self.allow.permits(twin, command)
