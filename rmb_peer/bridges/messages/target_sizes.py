"""Finds the logs and buckets that cannot hold what their sources hold."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from weakref import WeakKeyDictionary

from rmb_peer.bridges.core.limits import is_nearly_full, why_too_small
from rmb_peer.bridges.messages.subscriber import Follower
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection, NatsUnavailable
from rmb_peer.protocol.errors import RmbError

CHECK_EVERY_S = 5.0
COUNT_EVERY_S = 600.0
"""Seconds between looks at a target, and between requests to the sources of one that is nearly full."""


class TargetSizes:
    """Compares each target with the sum of its sources. `warnings` has a text for each that is too small, by name."""

    def __init__(self, connection: NatsConnection, followers: Callable[[], Iterable[Follower]]) -> None:
        self._connection = connection
        self._followers = followers
        self._counted: WeakKeyDictionary[Follower, tuple[int, int, float]] = WeakKeyDictionary()
        self.warnings: dict[str, str] = {}

    async def run(self) -> None:
        """Check until cancelled. A subscription counts if all that it reads goes into one stream."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            writers = defaultdict[str, list[Follower]](list)
            for follower in self._followers():
                if len(follower.targets) == 1 and follower.pending and not follower.subscription.left_to_others:
                    writers[follower.targets[0]].append(follower)
            for name, followers in writers.items():
                with suppress(NatsUnavailable, JetStreamRefused):  # the subscriptions report these
                    self.warnings[name] = await self._check(name, followers)

    async def _check(self, name: str, followers: Sequence[Follower]) -> str:
        info = await self._connection.api(f"STREAM.INFO.{name}")
        has_trouble = self.warnings.get(name) or any(follower.blocked() for follower in followers)
        if info["config"]["retention"] != "limits" or not (has_trouble or is_nearly_full(info)):
            return ""

        async def count_of(follower: Follower) -> int:
            count, last, due_s = self._counted.get(follower, (0, 0, 0.0))
            if time.monotonic() >= due_s and (has_trouble or last != info["state"]["last_seq"]):
                with suppress(RmbError, TimeoutError):  # the last count holds for an offline publisher
                    count = await follower.count_at_source()
                self._counted[follower] = count, info["state"]["last_seq"], time.monotonic() + COUNT_EVERY_S
            return count

        return why_too_small(info, sum(await asyncio.gather(*map(count_of, followers))))
