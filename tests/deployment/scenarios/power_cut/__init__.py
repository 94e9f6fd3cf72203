"""Cut the power while plain requests, durable messages, px entries and a NATS bridge are in flight.

In the first half of the cuts, Redis and NATS sync every write; in the second they have their default settings.
"""

import json
import math
import random
import statistics
import time
from collections import Counter
from contextlib import suppress

from tests.deployment import image
from tests.deployment.channel import Silent
from tests.deployment.guest import PATIENCE_S, Guest
from tests.deployment.host import Failure
from tests.deployment.lab import Lab
from tests.deployment.scenarios.power_cut import network
from tests.deployment.scenarios.power_cut.checker import FINISHED_BY, FLOWS, PX, Boot, Event, Result, check

FINISHED_MIN = 10
"""Each kind of traffic finishes so many messages before each cut."""

STRICT_EXP_S, DEFAULT_EXP_S = 1800, 120
"""The lifetime of a plain request: enough for a boot, unless the request may be lost and its error has to come."""


def run(lab: Lab) -> None:
    image.install_product(lab.opt)
    lab.step("start a relay, join two sites, and cut the power at once")
    guest = lab.boot(memory_mib=2048, own_clock=True)
    network.join(guest)
    guest.cut()
    lab.step("install the gateways, bridges and px as services")
    guest.start()
    network.install(guest)
    Campaign(lab, guest).run()
    lab.note("stand-ins: one machine and one px member; the virtual disk keeps every write that has reached it")


class Campaign:
    def __init__(self, lab: Lab, guest: Guest) -> None:
        self._lab, self._guest = lab, guest
        self._random = random.Random(lab.seed)
        self._boots: list[Boot] = []
        self._found: Counter[str] = Counter()
        self._syncs_s: list[float] = []

    def run(self) -> None:
        lab, guest = self._lab, self._guest
        strict_cuts, tails = math.ceil(lab.cuts / 2), [*network.TAILS.items(), ("", "")]
        for cut in range(1, lab.cuts + 1):
            strict, (name, tail) = cut <= strict_cuts, tails[(cut - 1) % len(tails)]
            lab.step(f"cut {cut}: {'always' if strict else 'default'}{name and f', then {name} in each Redis file'}")
            self._found.update(network.check_started(guest, strict=strict))
            network.prepare_next_boot(guest, strict=cut < strict_cuts, tail=tail)
            self._load_and_cut(Boot(strict))
            guest.start()
        lab.step("compare the record with what the guest holds")
        self._found.update(network.check_started(guest, strict=False))
        self._report(self._settle())

    def _load_and_cut(self, boot: Boot) -> None:
        """Cut at a random moment after every kind of traffic has made progress, while each has messages in flight."""
        px_number = 1 + max((n for earlier in self._boots for n in earlier.numbers("acknowledged", PX)), default=0)
        self._boots.append(boot)
        command = f"{network.WORKLOAD} traffic {len(self._boots)} {px_number}"
        lines = self._guest.follow(f"{command} {STRICT_EXP_S if boot.strict else DEFAULT_EXP_S}", timeout=PATIENCE_S)
        delay = self._random.uniform(0.2, 2)  # in periods between syncs, because the guest's clock may be slow
        cut_s, syncing_s, period_s = math.inf, 0.0, 0.0
        counts: Counter[tuple[str, str]] = Counter()
        with suppress(Silent):
            for line in lines:
                boot.events.append(event := Event(*json.loads(line)))
                counts[event.kind, event.flow] += 1
                now_s = time.monotonic()
                if event.kind == "failed":
                    break
                if event.kind == "syncing":
                    syncing_s = now_s
                elif event.kind == "synced":
                    period_s = now_s - syncing_s
                    if not boot.strict:
                        self._syncs_s.append(period_s)
                finished = {flow: counts[kind, flow] for flow, kind in FINISHED_BY.items()}
                if counts["synced", ""] > 1 and min(finished.values()) >= FINISHED_MIN:
                    cut_s = min(cut_s, now_s + delay * period_s)
                if now_s >= cut_s and all(map(boot.in_flight, FLOWS)):
                    self._guest.cut()
                    boot.events += [Event(*json.loads(line)) for line in lines]
                    return
        raise Failure(f"the traffic has stopped after {dict(counts)}; last: {boot.events[-1:]}")

    def _settle(self) -> Result:
        """Let the services finish, until nothing is missing."""
        self._guest.follow(f"{network.WORKLOAD} traffic 0 0 0")
        (self._lab.folder / "boots.json").write_text(json.dumps([vars(boot) for boot in self._boots]))
        deadline = time.monotonic() + PATIENCE_S
        while True:
            stored = self._guest.run(f"{network.WORKLOAD} stored")
            (self._lab.folder / "stored.json").write_text(stored)
            if (result := check(self._boots, json.loads(stored))).settled or time.monotonic() > deadline:
                return result
            time.sleep(15)

    def _report(self, result: Result) -> None:
        note, found = self._lab.note, self._found
        for strict, name in ((True, "always"), (False, "default")):
            boots = [boot for boot in self._boots if boot.strict == strict]
            counts = [
                f"{flow} {sum(len(boot.numbers('acknowledged', flow)) for boot in boots)}"
                f" ({sum(len(boot.in_flight(flow)) for boot in boots)})"
                for flow in FLOWS
            ]
            note(f"{len(boots)} cuts, {name}: acknowledged (in flight at a cut): {', '.join(counts)}")
        note(f"{found['torn-by-cut']} files were torn by a cut itself")
        note(f"{found['torn']} torn files, {found['socket']} stale sockets, {found['restart']} repeated starts")
        for name, count in result.excused.items():
            note(f"within the default's limits: {name}: {count}")
        problems = [f"{name}: {len(numbers)}, such as {numbers[:5]}" for name, numbers in result.violations.items()]
        if self._syncs_s:
            median_s, longest_s = statistics.median(self._syncs_s), max(self._syncs_s)
            note(
                f"default: writes had to be safe after {median_s:.1f} s on the host (median), at most {longest_s:.1f} s"
            )
        if not (found["torn"] and found["socket"]):
            problems.append("no start met both a torn file and a stale socket")
        if problems:
            raise Failure("\n".join(problems))
