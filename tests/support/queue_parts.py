"""Builders of the real parts of a gateway's queues, on a disk of unknown size and without standbys."""

import math

from rmb_peer.queues.database.redis_queues import RedisQueues
from rmb_peer.queues.lists.quotas import SenderQuotas
from rmb_peer.store.capacity import Capacity, unknown_disk


def new_queues(redis, kind=RedisQueues, **options):
    return kind(redis, disk=unknown_disk, **options)


def new_capacity(call):
    return Capacity(call, unknown_disk)


def new_quotas(limits):
    return SenderQuotas(limits, lambda: math.inf)
