"""Application of the gateway's `allow` and `deny` rules to the bridge that is configured in the same file."""

from dataclasses import dataclass, field
from typing import Protocol

from rmb_peer.protocol.groups import Groups
from rmb_peer.registry.live_groups import LiveGroups, groups_without_pins

VERSION = "rmb.version"


class RuleList(Protocol):
    """The interface of a parsed list of access rules, as implemented by `gateway.access.Access`."""

    @property
    def site_names(self) -> frozenset[str]:
        """The site names that the rules use."""
        ...

    @property
    def allowed_ids(self) -> frozenset[int]:
        """The twins that the `allow` rules name."""
        ...

    def permits(self, twin: int, command: str) -> bool:
        """Return whether the rules let a twin send a command."""
        ...

    def denies(self, twin: int, command: str) -> bool:
        """Return whether a `deny` rule matches."""
        ...

    def for_own_sites(self) -> "RuleList | None":
        """Return the rules without what they allow to partners; `None` if no rule is left."""
        ...

    def names(self, command: str) -> bool:
        """Return whether an `allow` rule names this command specifically, and not only through the catch-all `*`."""
        ...

    def canonical(self) -> list[object]:
        """Return the rules as JSON values that do not depend on their order or grouping."""
        ...


@dataclass(frozen=True)
class Rules:
    """The gateway's `allow` and `deny` rule lists as applied to a bridge; an empty list is `None`.

    `deny` always applies. `allow` applies only to `rmb.version` and to commands that it names with a pattern other than
    `*`. A bridge has its own allow list, the `readers` setting. Rules meant for the gateway's services therefore do not
    lock out its readers.

    Attributes:
        groups: the groups with which the rules and the readers were read.
        live: the source of the network's groups among them.
    """

    allow: RuleList | None = None
    deny: RuleList | None = None
    groups: Groups = field(default_factory=Groups, compare=False, repr=False)
    live: LiveGroups = field(default_factory=groups_without_pins, compare=False, repr=False)

    def allow_for(self, twin: int) -> RuleList | None:
        """Return the `allow` rules that concern a twin. Those for partners change nothing for own sites."""
        return self.allow if self.allow is None or self.live.is_guest(twin) else self.allow.for_own_sites()

    def permits(self, twin: int, command: str) -> bool:
        """Return whether the gateway's `allow` and `deny` rules let a twin send this command to the bridge.

        The bridge's own list of permitted subscribers, the `readers` setting, is checked elsewhere.
        """
        if self.deny is not None and self.deny.denies(twin, command):
            return False
        if (allow := self.allow_for(twin)) is None or not (command == VERSION or allow.names(command)):
            return True
        return allow.permits(twin, command)
