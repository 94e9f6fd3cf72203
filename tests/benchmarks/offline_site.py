"""Durable messages to a site that is offline for 14 days: delivery, memory, and the rate of live requests.

    python -m tests.benchmarks.offline_site
    python -m tests.benchmarks.offline_site --messages 5000 --rounds 3

The clocks of relay, gateways and programs move ahead a day at a time, so prekeys rotate; those of the Redis servers do
not. The sender sends a part of the messages each day. On day 5 the relay loses all its data, including its registry.
On day 9 the sender is killed and gets a new working key. On day 14 the receiver returns, and gets one too.

Live requests go to a third site while all messages wait, in turns from the sender and from a gateway without a backlog.
The exit code is 1 unless all messages arrive once and in order, no gateway grows by more than 50 MiB, and the sender
keeps 80 % of the rate.
"""

import argparse
import asyncio
import json
import os
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median
from unittest.mock import patch

from rmb_peer.commands.shared.secret import write_secret
from rmb_peer.queues import keys
from rmb_peer.sdk import Client
from tests.benchmarks.helper import helper
from tests.benchmarks.machine import resident_bytes
from tests.faults.clock import Clock
from tests.support.processes import run_peer
from tests.support.programs import GatewayProgram, RelayProgram, Site, new_secret, payload, running, site

DAYS, DAY_S = 14, 86_400
WIPE_DAY, ROTATION_DAY = 5, 9
COMMAND, LIVE_COMMAND = "order.new", "bench.echo"
PROGRAMS = "tests.benchmarks.programs"
AT_ONCE = 1000
FILLER = "x" * 180
"""Makes a payload about 200 bytes long."""

GROWTH_MIB_MAX = 50
RATE_SHARE_MIN = 0.8
MIB = 2**20


@dataclass(slots=True)
class Result:
    """The figures of one run.

    Attributes:
        extra: messages that arrived in addition to those sent.
        dead_letters: the reasons of the sender's dead letters. One message is sent with too short a `keep`.
        growth_mib: peak resident memory above the idle gateway's, by role.
        live_per_s: median rate of live requests, by role; empty if it was not measured.
    """

    messages: int
    in_order: bool = False
    extra: int = 0
    dead_letters: list[str] = field(default_factory=list)
    accepted_per_s: float = 0.0
    delivered_per_s: float = 0.0
    first_delivery_s: float = 0.0
    redis_bytes_each: float = 0.0
    growth_mib: dict[str, float] = field(default_factory=dict)
    live_per_s: dict[str, float] = field(default_factory=dict)

    def violations(self) -> list[str]:
        """Return a sentence for each promise that the run has broken."""
        found = [] if self.in_order and not self.extra else ["the messages did not arrive once and in order"]
        if len(self.dead_letters) != 1 or "expired" not in self.dead_letters[0]:
            found.append(f"expected one dead letter, of an expired message: {self.dead_letters[:3]}")
        found += [f"the {role} grew by {mib:.0f} MiB" for role, mib in self.growth_mib.items() if mib > GROWTH_MIB_MAX]
        if self.live_per_s and self.live_per_s["sender"] < RATE_SHARE_MIN * self.live_per_s["control"]:
            found.append(f"live requests slowed down: {self.live_per_s}")
        return found


class Scenario:
    """The relay, the sender and the receiver, and what happens to them."""

    def __init__(self, folder: Path, stack: AsyncExitStack, messages: int, report: Callable[[str], None]) -> None:
        self.result = Result(messages)
        self._folder, self._stack, self._report = folder, stack, report
        self._clock = Clock(folder / "clock")
        stack.enter_context(patch.dict(os.environ, self._clock.environment))
        self._relay = RelayProgram(folder / "relay")
        self._sites: dict[str, Site] = {}
        self._secrets: dict[str, str] = {}
        self._idle_bytes: dict[str, int] = {}

    async def start(self, roles: tuple[str, ...]) -> None:
        """Start the relay and a site for each role, and then take the receiver offline."""
        await self._stack.enter_async_context(running(self._relay))
        await asyncio.gather(*map(self._add, roles))
        await self._sites["receiver"].gateway.stop()

    async def send_for_two_weeks(self) -> None:
        """Send each day's messages, with the faults in between."""
        sender, twin, total = self._sites["sender"], self._sites["receiver"].twin, self.result.messages
        client = await self._stack.enter_async_context(Client(sender.store.url))
        used_bytes, took_s = (await sender.redis.info("memory"))["used_memory"], 0.0
        await client.send(twin, COMMAND, [-1, "expires"], keep_s=2 * DAY_S)
        for day in range(DAYS):
            if day == WIPE_DAY:
                await self._wipe_relay()
            if day == ROTATION_DAY:
                await self._rotate_key("sender")
            numbers, began_s = range(day * total // DAYS, (day + 1) * total // DAYS), time.monotonic()
            for start in range(0, len(numbers), AT_ONCE):
                batch = numbers[start : start + AT_ONCE]
                await asyncio.gather(*(client.send(twin, COMMAND, [n, FILLER], keep_s=30 * DAY_S) for n in batch))
            took_s += time.monotonic() - began_s
            self._clock.set((day + 1) * DAY_S)
            self._report(f"day {day + 1}: {numbers.stop} messages wait")
        self.result.accepted_per_s = total / took_s
        self.result.redis_bytes_each = ((await sender.redis.info("memory"))["used_memory"] - used_bytes) / total

    async def measure_live_requests(self, rounds: int, duration_s: float) -> None:
        """Call a third site in turns from the sender and from a gateway that has no backlog."""
        third = self._sites["third"]
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(helper(PROGRAMS, "answer", str(third.store.port), LIVE_COMMAND))
            callers = {}
            for role in ("sender", "control"):
                words = ("ask", str(self._sites[role].store.port), LIVE_COMMAND, str(third.twin))
                callers[role] = await stack.enter_async_context(helper(PROGRAMS, *words))
            rates: dict[str, list[float]] = {role: [] for role in callers}
            for _ in range(1 + rounds):  # the first round warms up
                for role, caller in callers.items():
                    seen = await caller.tell(in_flight=64, payload_bytes=100, duration_s=duration_s)
                    assert not seen["errors_count"], seen["errors"]
                    rates[role].append(seen["answers"] / seen["took_s"])
                    self._report(f"live requests from the {role}: {rates[role][-1]:.0f} per s")
        self.result.live_per_s = {role: median(found[1:]) for role, found in rates.items()}

    async def receive(self) -> None:
        """Bring the receiver back, and check what its service gets."""
        sender, receiver, result = self._sites["sender"], self._sites["receiver"], self.result
        await receiver.gateway.start()
        await receiver.gateway.connected()
        connected_s = time.monotonic()
        numbers = await self._pop(1)
        first_s = time.monotonic()
        numbers += await self._pop(result.messages // 2 - 1)
        took_s = time.monotonic() - first_s
        result.first_delivery_s, result.delivered_per_s = first_s - connected_s, len(numbers) / took_s
        self._report("half of the messages have arrived")
        await self._rotate_key("receiver")
        numbers += await self._pop(result.messages - len(numbers))
        result.in_order = numbers == list(range(result.messages))
        async with Client(sender.store.url) as client:  # any duplicate arrives before this later message
            await client.send(receiver.twin, "order.last", wait="delivered", timeout_s=120)
        result.extra = await receiver.redis.llen(keys.command_list(COMMAND))
        result.dead_letters = [fields[b"reason"].decode() for _, fields in await sender.redis.xrange(keys.DEAD)]
        self._note_memory("sender")
        self._note_memory("receiver")

    def report_warnings(self) -> None:
        """Report the last warnings and errors of each process."""
        for role, program in {"relay": self._relay, **{r: s.gateway for r, s in self._sites.items()}}.items():
            for line in [line for line in program.events if line.get("level") != "info"][-5:]:
                self._report(f"{role}: {line}")

    async def _add(self, role: str) -> None:
        secret = self._secrets[role] = new_secret()
        place = await self._stack.enter_async_context(site(self._folder / role, [self._relay.url], secret=secret))
        self._sites[role], self._idle_bytes[role] = place, resident_bytes(place.gateway.pid)

    async def _pop(self, count: int) -> list[int]:
        numbers: list[int] = []
        while len(numbers) < count:
            name, size = keys.command_list(COMMAND), min(AT_ONCE, count - len(numbers))
            for request in await self._sites["receiver"].pop_all(size, name, 120):
                await self._sites["receiver"].respond(request)
                numbers.append(json.loads(payload(request))[0])
        return numbers

    async def _wipe_relay(self) -> None:
        gateways = [place.gateway for place in self._sites.values() if place.gateway.runs]
        await self._relay.stop()
        shutil.rmtree(self._relay.folder)
        for gateway in gateways:
            gateway.events.clear()
        await self._relay.start()
        await asyncio.gather(*(gateway.connected() for gateway in gateways))
        self._report("the relay has lost its data")

    async def _rotate_key(self, role: str) -> None:
        """Kill a gateway, and start it with a new working key."""
        place, root, new = self._sites[role], self._folder / f"{role}.root", self._folder / f"{role}.key"
        self._note_memory(role)
        await place.gateway.kill()
        write_secret(root, self._secrets[role])
        words = ("keys", "rotate", "--mnemonic-file", str(root), "--out", str(new), "--relay", self._relay.url)
        ended = await run_peer(*words, env=self._clock.environment)
        assert ended.code == 0, ended.err
        place.gateway = GatewayProgram([self._relay.url], place.store.url, new.read_text().strip())
        await self._stack.enter_async_context(running(place.gateway))
        await place.gateway.connected()
        self._report(f"the {role} was killed, and has a new key")

    def _note_memory(self, role: str) -> None:
        peak = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{self._sites[role].gateway.pid}/status").read_text())
        assert peak is not None
        growth = self.result.growth_mib
        growth[role] = max(growth.get(role, 0.0), (int(peak[1]) * 1024 - self._idle_bytes[role]) / MIB)


async def run(
    folder: Path, messages: int, rounds: int, duration_s: float = 1.0, report: Callable[[str], None] = lambda _: None
) -> Result:
    """Run the scenario. With `rounds` 0, live requests are left out."""
    async with AsyncExitStack() as stack:
        scenario = Scenario(folder, stack, messages, report)
        await scenario.start(("sender", "receiver", "third", "control") if rounds else ("sender", "receiver"))
        try:
            await scenario.send_for_two_weeks()
            if rounds:
                await scenario.measure_live_requests(rounds, duration_s)
            await scenario.receive()
        except BaseException:
            scenario.report_warnings()
            raise
        return scenario.result


def main() -> int:
    """Run as the arguments say, and print the figures as JSON."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.offline_site",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--messages", type=int, default=100_000, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="medians of N (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=1.0, metavar="S", help="of each round (default: %(default)s)")
    flags = parser.parse_args()
    began_s = time.monotonic()

    def report(text: str) -> None:
        print(f"{time.monotonic() - began_s:6.1f} s  {text}", file=sys.stderr)

    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
        result = asyncio.run(run(Path(folder), flags.messages, flags.rounds, flags.seconds, report))
    print(json.dumps(asdict(result), indent=2))
    for violation in result.violations():
        report(violation)
    return 1 if result.violations() else 0


if __name__ == "__main__":
    sys.exit(main())
