"""The places of the failover campaign and their faults. A fault returns when it is over."""

import asyncio
import json
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from random import Random

from redis.exceptions import RedisError

from tests.faults.parts import Line, Part
from tests.faults.programs_side import until_done
from tests.support.replicated import NAME, Node, Replicated
from tests.support.waiting import until

Fault = Callable[[Random], Awaitable[None]]

NOT_PROMOTABLE = "replica-priority 0"
"""Set until a node has the primary's data: the nodes have no persistence, so they restart empty."""

_SENTINEL_PERIODS_MS = {
    "info-period": 200, "ping-period": 200, "publish-period": 100, "min-link-reconnect-period": 1000,
    "tilt-trigger": 600_000,
}  # fmt: skip
"""With the defaults, a Sentinel demotes an old primary after 8 s, and rests for 30 s after a delay on a busy host."""


async def _freeze(part: Part, during: Awaitable[object]) -> None:
    part.signal(signal.SIGSTOP)
    try:
        await during
    finally:
        part.signal(signal.SIGCONT)


async def _end(part: Part, number: signal.Signals) -> None:
    starts = part.starts
    part.signal(number)
    await until(lambda: part.starts > starts)


class Place:
    """Something that fails independently of the other places.

    Attributes:
        faults: by kind, each with its weight.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.faults: dict[str, tuple[int, Fault]] = {}

    async def ready(self) -> None:
        """Wait until a fault would hit a working part."""


class RedisPlace(Place):
    """A primary, a lagging replica, and the Sentinel that alone decides which is which."""

    def __init__(self, name: str, group: Replicated, events: Counter[str], note: Callable[[str], None]) -> None:
        super().__init__(name)
        self._group, self._events, self._note = group, events, note
        (self._sentinel,) = group.sentinels
        self.faults = {
            "kill primary": (3, self._kill_primary),
            "freeze primary": (3, self._freeze_primary),
            "replace running primary": (2, self._replace_primary),
            "kill replica": (1, self._kill_replica),
            "hold replication": (1, self._hold_replication),
            "cut Redis connections": (2, self._cut_connections),
            "kill Sentinel": (1, self._kill_sentinel),
        }

    async def follow(self) -> None:
        """Keep `primary` of the group equal to the Sentinel's, until cancelled."""
        group = self._group
        while True:
            port = await until_done(self._sentinel.primary_port)
            if port != group.primary.proxy.port:
                group.primary = self._replica
                group.release()
                self._events["Redis failovers"] += 1
                self._note(f"failover: {self.name}, now at port {port}")
            await asyncio.sleep(0.05)

    async def ready(self) -> None:
        periods = [word for pair in _SENTINEL_PERIODS_MS.items() for word in pair]
        await until_done(lambda: self._sentinel.client.execute_command("SENTINEL", "DEBUG", *periods))
        while not await until_done(self._can_fail_over):
            await asyncio.sleep(0.05)

    @property
    def _replica(self) -> Node:
        return next(node for node in self._group.nodes if node is not self._group.primary)

    async def _can_fail_over(self) -> bool:
        replica = self._replica
        if (await replica.client.info("replication")).get("master_link_status") != "up":
            return False
        await replica.client.config_set("replica-priority", 100)
        return any(
            (seen["port"], seen["flags"], seen["master-link-status"]) == (replica.proxy.port, "slave", "ok")
            and seen["slave-priority"]
            for seen in await self._sentinel.client.sentinel_slaves(NAME)
        )

    async def _fall_behind(self, chance: Random) -> Node:
        """Let the primary collect writes that its replica never gets, and return it."""
        primary = self._group.primary
        self._group.hold()
        await asyncio.sleep(chance.uniform(0, 0.4))
        return primary

    async def _restart(self, node: Node) -> None:
        with (node.folder / "valkey.conf").open("a") as file:
            file.write(f"{NOT_PROMOTABLE}\n")
        await node.start()

    async def _kill_primary(self, chance: Random) -> None:
        old = await self._fall_behind(chance)
        await old.kill()
        await until(lambda: self._group.primary is not old)
        await self._restart(old)

    async def _freeze_primary(self, chance: Random) -> None:
        old = await self._fall_behind(chance)
        old.freeze()
        try:
            await until(lambda: self._group.primary is not old)
            await asyncio.sleep(chance.uniform(0, 1))
        finally:
            old.thaw()  # it accepts writes until the Sentinel demotes it

    async def _replace_primary(self, chance: Random) -> None:
        old = await self._fall_behind(chance)
        while self._group.primary is old:
            with suppress(RedisError):  # a failover is in progress
                await self._sentinel.client.execute_command("SENTINEL", "FAILOVER", NAME)
            with suppress(TimeoutError):
                await asyncio.wait_for(until(lambda: self._group.primary is not old), 5)

    async def _kill_replica(self, _: Random) -> None:
        replica = self._replica
        await replica.kill()
        await self._restart(replica)

    async def _hold_replication(self, chance: Random) -> None:
        self._group.hold()
        await asyncio.sleep(chance.uniform(0.5, 3))
        self._group.release()

    async def _cut_connections(self, chance: Random) -> None:
        primary = await self._fall_behind(chance)
        for kind in ("normal", "pubsub"):
            await until_done(lambda kind=kind: primary.client.client_kill_filter(_type=kind))
        self._group.release()

    async def _kill_sentinel(self, _: Random) -> None:
        await self._sentinel.kill()
        await self._sentinel.start()


class GatewayPlace(Place):
    """Two gateways with one identity. Their logs tell which one is active."""

    def __init__(self, name: str, parts: Sequence[Part], events: Counter[str]) -> None:
        super().__init__(name)
        self._parts, self._events = parts, events
        self.active: Part | None = None
        self._activations = 0
        self.faults = {
            "kill active gateway": (2, lambda _: self._end_active(signal.SIGKILL)),
            "stop active gateway": (3, lambda _: self._end_active(signal.SIGTERM)),
            "freeze active gateway, resume late": (2, self._freeze_active),
            "pause active gateway": (2, self._pause_active),
            "kill standby gateway": (1, self._kill_standby),
        }

    def read(self, name: str, text: str) -> None:
        """Note an activation in a line of any part's log."""
        for part in self._parts:
            if part.name == name and json.dumps("gateway runs") in text:
                self._events["gateway takeovers"] += self.active not in (None, part)
                self.active = part
                self._activations += 1

    async def ready(self) -> None:
        await until(lambda: self.active and all(part.has_logged for part in self._parts))

    async def restart_each(self) -> None:
        """Stop the active gateway, and then the one that has replaced it."""
        for _ in self._parts:
            await self.ready()
            await self._end_active(signal.SIGTERM)

    async def _end_active(self, number: signal.Signals) -> None:
        assert self.active is not None
        before = self._activations
        await _end(self.active, number)
        await until(lambda: self._activations > before)

    async def _freeze_active(self, chance: Random) -> None:
        assert self.active is not None
        old = self.active

        async def replaced() -> None:
            await until(lambda: self.active is not old)
            await asyncio.sleep(chance.uniform(0, 1.5))

        await _freeze(old, replaced())

    async def _pause_active(self, chance: Random) -> None:
        assert self.active is not None
        await _freeze(self.active, asyncio.sleep(chance.uniform(0.1, 2)))

    async def _kill_standby(self, _: Random) -> None:
        await _end(next(part for part in self._parts if part is not self.active), signal.SIGKILL)


class RelayPlace(Place):
    """Two relay processes behind a load balancer that keeps the two sites apart while both processes work."""

    def __init__(self, ports: dict[Part, int], lines: Sequence[Line]) -> None:
        super().__init__("relay")
        self._ports, self._lines = ports, lines
        self.faults = {
            "kill relay process": (2, lambda chance: self._without_one(chance, lambda p: _end(p, signal.SIGKILL))),
            "stop relay process": (1, lambda chance: self._without_one(chance, lambda p: _end(p, signal.SIGTERM))),
            "freeze relay process": (2, self._freeze_one),
        }
        self._balance(list(ports.values()))

    async def ready(self) -> None:
        await until(lambda: all(part.has_logged for part in self._ports))
        self._balance(list(self._ports.values()))

    async def restart(self, part: Part) -> None:
        """Take a process out of the load balancer, stop it, and put it back when it runs again."""
        self._balance([port for other, port in self._ports.items() if other is not part])
        await _end(part, signal.SIGTERM)
        await self.ready()

    def _balance(self, ports: Sequence[int]) -> None:
        for index, line in enumerate(self._lines):
            line.target = ports[index % len(ports)]

    async def _without_one(self, chance: Random, fault: Callable[[Part], Awaitable[None]]) -> None:
        part = chance.choice(list(self._ports))
        self._balance([port for other, port in self._ports.items() if other is not part])
        await fault(part)

    async def _freeze_one(self, chance: Random) -> None:
        await self._without_one(chance, lambda part: _freeze(part, asyncio.sleep(chance.uniform(0.1, 6))))


class ServicePlace(Place):
    """The SDK workers of both sites."""

    def __init__(self, parts: Sequence[Part]) -> None:
        super().__init__("services")
        self._parts = parts
        self.faults = {"kill service": (1, self._kill)}

    async def _kill(self, chance: Random) -> None:
        await _end(chance.choice(self._parts), signal.SIGKILL)
        await asyncio.sleep(3)  # a service logs nothing when it starts


class LinePlace(Place):
    """The connections from the gateways to the relay."""

    def __init__(self, lines: Sequence[Line]) -> None:
        super().__init__("lines")
        self._lines = lines
        self.faults = {"cut line": (1, self._cut)}

    async def _cut(self, chance: Random) -> None:
        chance.choice(self._lines).cut()
        await asyncio.sleep(1.5)  # keeps this cheap fault from outnumbering the others
