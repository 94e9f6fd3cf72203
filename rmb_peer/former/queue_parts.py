"""The released constructors of the parts of a gateway's queues, with their defaults."""

import math
from typing import Any

from rmb_peer.former.defaults import ignore, never, with_defaults
from rmb_peer.queues.database import redis_queues
from rmb_peer.queues.lists import dequeue, quotas
from rmb_peer.runtime.former_classes import Adapter
from rmb_peer.store.capacity import unknown_disk


class RedisQueues(redis_queues.RedisQueues, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        defaults: dict[str, Any] = {"disk": unknown_disk, "needs_format_1": never}
        super().__init__(*arguments, **with_defaults(options, defaults))


class Dequeuer(dequeue.Dequeuer, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        defaults: dict[str, Any] = {"on_rollback": ignore}
        super().__init__(*arguments, **with_defaults(options, defaults))


class SenderQuotas(quotas.SenderQuotas, Adapter):
    """The released constructor."""

    def __init__(self, limits: quotas.WaitingLimits) -> None:
        super().__init__(limits, lambda: math.inf)
