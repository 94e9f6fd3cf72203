"""A gateway's relays: those that it connects to, and those that its record should list."""

from rmb_peer.endpoint.plan_selection import plan_relays
from rmb_peer.endpoint.relay_plan import RelayPolicy, Role
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity.own_record import urls_of_record
from rmb_peer.gateway.identity.registration import DesiredRecord
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.tfchain.records import chain_relays


def relay_policy(config: GatewayConfig) -> RelayPolicy:
    """Return how a gateway chooses among the relays of a named network."""
    role: Role = "fixed record" if config.no_update else "gateway"
    return RelayPolicy(config.relay, role, config.configured_relays_only, config.metered)


class OwnRelays:
    """The relays of one run of a gateway.

    Attributes:
        plan: follows the relays of a named network.
        wish: the desired contents of the gateway's record.
    """

    def __init__(self, config: GatewayConfig, registry: CachedRegistry, identity: Identity) -> None:
        self._configured = config.relay
        self._is_in_network = registry.network() is not None
        self.plan = plan_relays(registry, identity, relay_policy(config))
        self.wish = DesiredRecord(
            relays=chain_relays(config.relay_names) if config.substrate else config.relay_names,
            no_update=config.no_update,
            costs_a_fee=config.is_on_tfchain,
            overwrite_relays=config.overwrite_relays or not config.substrate,
            creates_twin=not config.substrate,
            current_relays=self.plan.names if self._is_in_network else None,
        )

    def urls(self, twin: Twin) -> list[str]:
        """Return the URLs to connect to first, given the gateway's own record."""
        return self.plan.start(twin) if self._is_in_network else urls_of_record(twin, self._configured, self.wish)
