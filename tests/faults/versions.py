"""Versions of scheduled messages are superseded and cancelled while a relay stops, or a site returns to its old disk.

    python -m tests.faults.versions [--seed N] [--kinds KIND ...] [--older BIN 'gateway B' ...]

All messages are due after the last fault. No version may run whose cancellation or successor was confirmed.
"""

import argparse
import asyncio
import json
import shutil
import tempfile
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from random import Random

from rmb_peer.queues import keys
from rmb_peer.sdk import Client
from tests.faults.network import SITES, Network, Tasks, open_lines
from tests.faults.parts import PROGRAMS
from tests.faults.programs_side import until_done, url_of
from tests.faults.route import LOOPBACK
from tests.support.waiting import FACTOR, until

KINDS = ("stop-relay-1", "disk-of-B", "stop-relay-2", "disk-of-A")
KEYS = 12
ROUND_S = 40 * FACTOR
WITNESSED_S = 8
"""A smaller loss may stay unseen."""


@dataclass
class Findings:
    """`ended` has the versions whose cancellation or successor was confirmed, and `wanted` those that must run."""

    ended: set[str] = field(default_factory=set)
    wanted: set[str] = field(default_factory=set)
    ran: Counter[str] = field(default_factory=Counter)
    alarms: Counter[str] = field(default_factory=Counter)
    rollbacks: Counter[str] = field(default_factory=Counter)

    @property
    def violations(self):
        found = {
            "ran although it was cancelled": sorted(self.ended & self.ran.keys()),
            "ran twice": sorted(name for name, count in self.ran.items() if count > 1),
            "did not run": sorted(self.wanted - self.ran.keys()),
            "unnoticed rollback": sorted(self.rollbacks - self.alarms),
            "false alarm": sorted(self.alarms - self.rollbacks),
        }
        return {kind: names for kind, names in found.items() if names}


class Campaign:
    """Site A sends, and site B receives."""

    def __init__(self, network, client, folder, seed, due_s):
        self.network, self.client, self.folder = network, client, folder
        self.chance, self.due = Random(seed), datetime.fromtimestamp(due_s, UTC)
        self.findings = Findings()
        self._latest = {}

    async def send(self, key, version, wait="delivered"):
        options = {"key": key, "supersede": True, "not_before": self.due, "keep_s": 3600, "timeout_s": 10 * ROUND_S}
        await self.client.send(2, "remind", f"{key} {version}", wait=wait, **options)
        self._end(key)
        self._latest[key] = f"{key} {version}"
        self.findings.wanted.add(self._latest[key])

    async def cancel(self, key):
        """Also an unconfirmed cancellation must take effect, since both sites are online long before the due time."""
        await self.client.cancel(key=key, sites=[2], in_order=True, timeout_s=5)
        self._end(key)

    def _end(self, key):
        if version := self._latest.pop(key, None):
            self.findings.wanted.discard(version)
            self.findings.ended.add(version)

    async def change(self, names, version, wait="delivered"):
        steps = partial(self.send, version=version, wait=wait), self.cancel
        await asyncio.gather(*(steps[at % 2](key) for at, key in enumerate(self.chance.sample(names, len(names)))))

    async def strike(self, kind, number):
        names = [f"{kind}-{number}-{at}" for at in range(KEYS)]
        await asyncio.gather(*(self.send(key, "first") for key in names))
        changed = self.chance.sample(names, 2 * KEYS // 3)
        parts = self.network.parts
        if kind.startswith("stop-relay"):  # it may have the cancellations in its mailbox, and stays away
            async with AsyncExitStack() as stopped:
                async with parts["gateway B"].down():
                    await self.change(changed, "second", wait="accepted")
                    await stopped.enter_async_context(parts[f"relay {kind[-1]}"].down())
                await self._until_removed()
        elif kind == "disk-of-B":  # it loses the new versions, which become letters at their sender
            async with self._going_back("B"):
                await self.change(changed, "lost")
            self.findings.wanted -= {f"{key} lost" for key in changed}
        else:
            async with self._going_back("A"):
                await self.change(changed, "forgotten")
            await self.change(changed, "last")
        await self._until_removed()

    @asynccontextmanager
    async def _going_back(self, site):
        disk, copy, parts = self.folder / f"valkey-{site}", self.folder / "copy", self.network.parts
        async with parts[f"gateway {site}"].down(), parts[f"valkey {site}"].down():
            shutil.copytree(disk, copy)
        await self.until_running(site)
        yield
        await asyncio.sleep(WITNESSED_S)
        async with parts[f"gateway {site}"].down(), parts[f"valkey {site}"].down():
            shutil.rmtree(disk)
            copy.rename(disk)
        self.findings.rollbacks[f"gateway {site}"] += 1
        await self.until_running(site)

    async def until_running(self, site):
        gateway = self.network.parts[f"gateway {site}"]
        gateway.last_lines.clear()
        await until(lambda: any("gateway runs" in line for line in gateway.last_lines))

    async def _until_removed(self):
        """Give up in silence: the verdict names what is left."""
        end_s = time.monotonic() + ROUND_S / 2
        async with self.network.client("B") as redis:
            while time.monotonic() < end_s:
                waiting = await until_done(lambda: redis.zrange(keys.LATER, 0, -1))
                if not self.findings.ended & {json.loads(one[one.index(b"{") :])["json"] for one in waiting}:
                    return
                await asyncio.sleep(0.2)

    def note(self, part, line):
        self.findings.alarms[part] += "Redis has lost data" in line
        with (self.folder / "all.log").open("a") as file:
            print(part, line, file=file)

    async def collect(self):
        async with self.network.client("B") as redis:
            await asyncio.sleep(self.due.timestamp() - time.time())
            await until(lambda: redis.exists(keys.LATER), equals=0)
            self.findings.ran.update(json.loads(one)["json"] for one in await redis.lrange("msgbus.remind", 0, -1))


async def run_versions(folder, seed, kinds=KINDS, older=()):
    """`older` has the `bin` directory of another release, and the names of the parts that run from it."""
    async with AsyncExitStack() as stack:
        network = Network(folder, await open_lines(stack, LOOPBACK), PROGRAMS, 0)
        tasks = await stack.enter_async_context(Tasks())
        client = await stack.enter_async_context(Client(url_of(network.ports["A"])))
        campaign = Campaign(network, client, folder, seed, time.time() + ROUND_S * (len(kinds) + 0.5))
        for name in older[1:]:
            network.parts[name].take_from(Path(older[0]))
        for part in (part for name, part in network.parts.items() if not name.startswith("service")):
            part.on_log = partial(campaign.note, part.name)
            tasks.start(part.supervise())
        await asyncio.gather(*map(campaign.until_running, SITES))
        for number, kind in enumerate(kinds):
            await campaign.strike(kind, number)
        assert time.time() < campaign.due.timestamp(), "the machine was too slow: set RMB_TEST_PATIENCE"
        await campaign.collect()
        return campaign.findings


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--older", nargs="+", default=(), help="another release's bin directory, and its parts")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="rmb-versions-"))
    findings = asyncio.run(run_versions(folder, arguments.seed, arguments.kinds, arguments.older))
    print(f"{len(findings.ended)} versions ended, {len(findings.ran)} ran; the logs are in {folder}")
    print(json.dumps(findings.violations, indent=1))
    return bool(findings.violations)


if __name__ == "__main__":
    raise SystemExit(main())
