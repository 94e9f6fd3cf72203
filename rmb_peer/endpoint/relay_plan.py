"""The relays of a gateway, bridge or direct client: fixed by its settings, or following a named network."""

from collections.abc import Sequence
from typing import Literal, NamedTuple

from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.twin import Twin
from rmb_peer.transport.relay_pool import RelayPool

RELAYS_WANTED = 2
"""The number of relays up to which a site adds those of its network. With two, it survives the loss of either."""

Role = Literal["gateway", "fixed record", "registers", "guest"]
"""A program's part in the twin record, which several programs with one identity share.

A `gateway` keeps the record as it wants it. With a `fixed record` it only reports a difference. A program that
`registers` writes each of its choices once, so it yields to a gateway. A `guest` chooses and writes nothing.
"""


class RelayPolicy(NamedTuple):
    """How a program chooses among the relays of a named network.

    Attributes:
        configured: the relay URLs of its settings.
        configured_only: add no relay, even if all are unreachable.
        metered: add a relay only if there is no other to use.
        follows_record: also connect to the relays that the twin record lists.
    """

    configured: Sequence[str]
    role: Role = "guest"
    configured_only: bool = False
    metered: bool = False
    follows_record: bool = True

    @property
    def wanted_count(self) -> int:
        """The number of relays up to which others are added to the configured ones."""
        if self.configured_only:
            return 0
        return 1 if self.metered or self.role == "guest" else RELAYS_WANTED


def client_policy(urls: Sequence[str], registers: bool, configured_only: bool) -> RelayPolicy:
    """Return the policy of a direct client; raise `BadRequest` if a URL is invalid."""
    for url in urls:
        relay_of_url(url)
    role: Role = "registers" if registers else "guest"
    return RelayPolicy(urls, role, configured_only, follows_record=not configured_only)


class RelayPlan:
    """The relays of a program outside a named network: the configured ones. `RelayFollower` is the subclass within."""

    def __init__(self, policy: RelayPolicy) -> None:
        self._policy = policy

    async def names(self) -> frozenset[str]:
        """Return the relay names that the twin record should list now."""
        return frozenset(map(relay_of_url, self._policy.configured))

    def start(self, twin: Twin) -> list[str]:
        """Take note of the program's own record, and return the URLs to connect to first."""
        return list(self._policy.configured)

    async def run(self, pool: RelayPool) -> None:
        """Keep the pool's relays and the twin record current until cancelled; return if they never change."""

    def problem(self) -> str | None:
        """Return why the relays or the record are not as they should be, and what to do."""
        return None
