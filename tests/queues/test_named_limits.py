"""The named limits of `SenderQuotas` decide as a single calculation does, and the manual lists them."""

import math
import random

import pytest

from rmb_peer.queues.base import DeliveryResult
from rmb_peer.queues.keys import LATER_ENTRIES_MAX
from rmb_peer.queues.lists.quotas import (
    ENTRY_BYTES,
    MARKS_BYTES,
    OTHER_COMMANDS_WEIGHT,
    SHORT_SHARE,
    SMALL_SENDER_FRACTION,
    Retries,
    WaitingLimits,
)
from rmb_peer.store.capacity import PARTY_BYTES_MIN
from tests.support.processes import ROOT
from tests.support.queue_parts import new_quotas


def model(quotas, twin, size_bytes, fraction, name):
    """The limits as one calculation, as 0.8.0 has them apart from retries on a disk, and small calls."""
    retries = quotas._retries.get(twin) or Retries()
    failing = quotas._failing.get((twin, name))
    if size_bytes <= 4096 and fraction == 1 and retries.size_bytes <= PARTY_BYTES_MIN:
        failing = None
    weight = 1 if failing else OTHER_COMMANDS_WEIGHT
    if retries.count * weight >= LATER_ENTRIES_MAX * fraction:
        return DeliveryResult.SHARE_USED
    if not quotas._bytes_max:
        return None
    if retries.count and name and not failing and quotas._keeps_up(name, twin):
        retries = Retries()  # they may exceed the quota, and must not stop a service that keeps up
    listed_bytes = quotas._of_twin.get(twin, 0)
    own_bytes = listed_bytes + retries.size_bytes
    all_bytes = quotas.bytes + quotas._retried_bytes
    own_used_bytes = own_bytes - quotas._entries_of_twin[twin] * (ENTRY_BYTES - MARKS_BYTES)
    all_used_bytes = all_bytes - quotas.entries * (ENTRY_BYTES - MARKS_BYTES)
    is_small = own_used_bytes + size_bytes <= quotas.redis_bytes_max * SHORT_SHARE
    redis_bytes_max = quotas.redis_bytes_max * (max(fraction, SMALL_SENDER_FRACTION) if is_small else fraction)
    if (quotas.entries or quotas._retries) and all_used_bytes + size_bytes > redis_bytes_max:
        return DeliveryResult.NO_ROOM
    inherited_bytes = quotas._inherited_bytes(twin) if own_used_bytes + size_bytes > PARTY_BYTES_MIN else 0
    is_first = not own_bytes and not quotas._held_bytes(name, twin)
    is_over = not is_first and own_used_bytes + inherited_bytes + size_bytes > quotas.sender_bytes_max() * fraction
    if is_over and (failing or not quotas._fits_short_list(name, twin, size_bytes)):
        return DeliveryResult.SHARE_USED
    size_bytes += ENTRY_BYTES
    if own_bytes and listed_bytes + retries.size_bytes * weight + size_bytes > quotas._twin_bytes_max * fraction:
        return DeliveryResult.SHARE_USED
    return DeliveryResult.NO_ROOM if all_bytes and all_bytes + size_bytes > quotas._bytes_max * fraction else None


def size(chance):
    return int(2 ** chance.uniform(4, 22))


def random_quotas(chance):
    def place():
        return chance.choice([7, 8]), chance.choice("ab")

    quotas = new_quotas(WaitingLimits(chance.choice([0, 2**30, 8 * size(chance)]), chance.choice([25, 100])))
    quotas.redis_bytes_max, room_bytes = (chance.choice([math.inf, 4 * size(chance)]) for _ in range(2))
    quotas.sender_bytes_max = lambda: room_bytes
    for twin, name in (place() for _ in range(chance.randrange(2))):
        quotas.found(name, 2, size(chance), 900)
        quotas.note_earlier_senders(name, {twin: chance.random()})
    for twin, name in (place() for _ in range(chance.randrange(6))):
        quotas.add(name, twin, size(chance), 900, 100)
        quotas.pushed(name, chance.choice([2, 100]))
    counts = chance.choices([1, 9, 40_000, 60_000], [5, 5, 1, 1], k=chance.randrange(3))
    quotas.charge_retries({place(): Retries(count, size(chance)) for count in counts})
    return quotas


@pytest.mark.slow
def test_they_decide_as_the_model_does():
    chance = random.Random(102)
    reached = set()
    for _ in range(3000):
        quotas = random_quotas(chance)
        for name in ("a", "b", "c", "") * 3:
            request = chance.choice([7, 8, 9]), size(chance), chance.choice([1.0, 0.8, 0.7])
            assert quotas.bytes_refusal(*request, name=name) is model(quotas, *request, name)
            reached.add(quotas.exceeded(*request, name))
    assert len(reached - {None}) == 5
    page = (ROOT / "docs/reference/traffic.md").read_text(encoding="utf-8")
    assert all(f"| {limit} |" in page for limit in reached - {None})


def test_small_calls_pass_large_retries_until_they_pile_up_themselves():
    quotas = new_quotas(WaitingLimits())
    quotas.sender_bytes_max = lambda: 2**24
    quotas.charge_retries({(7, "a"): Retries(60, 2**25, 2**25)})
    assert quotas.exceeded(7, 4096, 1.0, "a") is None
    assert quotas.exceeded(7, 4097, 1.0, "a") == "sender room"
    assert quotas.exceeded(7, 4096, 0.8, "a") == "sender room"  # a durable message can wait at its sender
    quotas.charge_retries({(7, "a"): Retries(100, 2**25 + PARTY_BYTES_MIN, 2**25)})
    assert quotas.exceeded(7, 4096, 1.0, "a") == "sender room"
