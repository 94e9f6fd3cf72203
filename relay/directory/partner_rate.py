"""The arithmetic of `--partner-rate`, on which the sending and the receiving relay agree. No I/O."""

from rmb_peer.protocol.link.outcomes import Allowance

PARTNER_RATE = "--partner-rate"

BYTES_PER_MESSAGE = 32 * 1024
"""An envelope counts against its partner's rate once more for each of these bytes."""

PAUSE_S_MIN = 0.02
"""Minimum pause of a link that is over its partner's rate, so that its envelopes are read in batches."""

NEAR_S = 0.5
"""A partner with less than this many seconds' worth of its rate left is at its limit.

A distant sender that keeps to its allowance never reaches zero: the allowance grows during each round trip.
"""


def cost_of(messages: int, size_bytes: int) -> float:
    """Return what envelopes count against the rate."""
    return messages + size_bytes / BYTES_PER_MESSAGE


def batch_cost_max(allowance: Allowance, age_s: float) -> float:
    """Return the cost at which a batch is full, `age_s` seconds after the partner has stated `allowance`."""
    return max(allowance.left + allowance.per_s * age_s, allowance.per_s * PAUSE_S_MIN)


def is_at_limit(allowance: Allowance) -> bool:
    """Return whether the sender has nearly used up its burst."""
    return allowance.left < allowance.per_s * NEAR_S
