"""A burst through px across the link, beside the time that its raw bytes need."""

import os
import subprocess
import threading
import time
from contextlib import suppress
from statistics import median

from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.wan.sites import Sites, until
from tests.benchmarks.wan.telemetry import telemetry


def px(sites: Sites) -> dict[str, float | None]:
    """Measure with two of three members left, one at each site, so that every vote crosses the link."""
    cluster = sites.a.directory / "cluster"
    places = {"x": (sites.a, 7401), "y": (sites.b, 7401), "z": (sites.a, 7402)}
    addresses = (f"{name}={site.address}:{port}" for name, (site, port) in places.items())
    sites.a.start("certs", "px", "certs", "new", cluster, *addresses).wait()
    members = {}
    for name, (site, _) in places.items():
        with (site.directory / f"{name}.out").open("wb") as output:
            members[name] = site.start(name, "px", cluster / f"{name}.json", stdin=subprocess.PIPE, stdout=output)
    submitted = 0

    def submit(lines: list[bytes]) -> None:
        rest = b"\n".join(lines) + b"\n"
        with suppress(BrokenPipeError):  # the run ended first
            while rest:
                rest = rest[os.write(members["y"].stdin.fileno(), rest) :]

    def commit_s(lines: list[bytes]) -> float | None:
        nonlocal submitted
        submitted, start_s = submitted + len(lines), time.monotonic()
        threading.Thread(target=submit, args=(lines,), daemon=True).start()
        committed = sites.b.directory / "y.out"
        if until(lambda: committed.read_bytes().count(b"\n") >= submitted, sites.limit_s, 0.05 if lines[1:] else 0.005):
            return time.monotonic() - start_s
        return None

    if not commit_s([b"first"]):
        raise BenchmarkFailed("the px cluster committed nothing")
    sites.slow_down()
    members["z"].kill()
    lines = telemetry(min(20_000, max(500, int(sites.profile.mbit * 2000))))
    figures = {"messages": len(lines), "raw_s": sum(map(len, lines)) / sites.profile.bytes_per_s}
    figures["after_kill_s"] = commit_s([b"second"])
    if figures["after_kill_s"]:
        lone_s = [commit_s([b"x"]) for _ in range(3)]
        figures["lone_ms"] = None if None in lone_s else 1000 * median(lone_s)
        figures["burst_s"] = commit_s(lines)
    return figures
