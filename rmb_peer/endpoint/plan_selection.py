"""Chooses between fixed relays and those of a named network."""

from rmb_peer.endpoint.relay_plan import RelayPlan, RelayPolicy
from rmb_peer.protocol.identity import Identity
from rmb_peer.registry.cached import CachedRegistry


def plan_relays(registry: CachedRegistry, identity: Identity, policy: RelayPolicy) -> RelayPlan:
    """Return the plan that fits the registry. Call it where the program's `RelayTrust` is applied."""
    if (view := registry.network()) is None:
        return RelayPlan(policy)
    from rmb_peer.endpoint.relay_follower import RelayFollower

    return RelayFollower(policy, view, registry, identity)
