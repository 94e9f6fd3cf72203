"""Decides which releases of rmb-peer may sign in. Other implementations always may."""

from relay.routing_rules import Refusal
from relay.signin.admission import not_admitted
from rmb_peer.protocol.releases import UPGRADE, is_outdated


def outdated_refusal(user_agent: str) -> Refusal | None:
    """Return the rejection of a program with this `User-Agent` header, if its release is too old."""
    product, _, version = user_agent.partition("/")
    if product == "rmb-peer" and is_outdated(version):
        return not_admitted(f"this release of rmb-peer is too old for the relay: {UPGRADE}")
    return None
