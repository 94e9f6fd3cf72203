"""Decides which releases of rmb-peer may sign in. Other implementations always may."""

import re

from relay.routing_rules import Refusal
from relay.signin.admission import not_admitted

UPGRADE = "upgrade to 0.10.0 or later"

_OUTDATED = re.compile(r"rmb-peer/0\.[0-9]\.")


def outdated_refusal(user_agent: str) -> Refusal | None:
    """Return the rejection of a program with this `User-Agent` header, if its release is too old."""
    if _OUTDATED.match(user_agent):
        return not_admitted(f"this release of rmb-peer is too old for the relay: {UPGRADE}")
    return None
