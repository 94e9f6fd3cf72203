"""`python -m tests.benchmarks.wan`: runs one scenario over one link and prints its figures as a line of JSON."""

import argparse
import json
import signal
import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.wan.link import obstacle
from tests.benchmarks.wan.objects import objects
from tests.benchmarks.wan.profiles import CHOICES, parse_profile
from tests.benchmarks.wan.px import px
from tests.benchmarks.wan.requests import outage, requests
from tests.benchmarks.wan.sites import two_sites
from tests.benchmarks.wan.stream import stream
from tests.benchmarks.wan.topic import topic

SCENARIOS = {
    "stream": stream,
    "stream-batch": partial(stream, signatures="batch"),
    "objects": objects,
    "objects-direct": partial(objects, direct=True),
    "topic": topic,
    "px": px,
    "requests": requests,
    "outage": outage,
}


def main() -> int:
    """Return 0 when done, 1 if the scenario could not run, and 130 if it was stopped."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.wan", description=__doc__)
    add = parser.add_argument
    add("scenario", choices=SCENARIOS)
    add("link", type=parse_profile, help=CHOICES)
    add("--limit", type=int, default=120, metavar="SECONDS", help="for each measurement (default: %(default)s)")
    add("--data", type=Path, metavar="DIRECTORY", help="keep data and logs in this new directory")
    flags = parser.parse_args()
    if flags.limit < 1:
        parser.error("--limit must be at least 1")
    if flags.data is not None and flags.data.exists():
        parser.error(f"{flags.data} exists: --data needs a new directory")
    try:
        if obstacle():
            raise BenchmarkFailed(obstacle())
        with tempfile.TemporaryDirectory(prefix="rmb-wan-") as temporary:
            directory = (flags.data or Path(temporary)).absolute()
            directory.mkdir(parents=True, exist_ok=True)
            with two_sites(directory, flags.link, flags.limit) as sites:
                figures = SCENARIOS[flags.scenario](sites)
    except (BenchmarkFailed, OSError) as error:
        print(f"{flags.scenario} over {flags.link.name} could not run: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    print(json.dumps({name: round(value, 3) for name, value in figures.items() if value is not None}))
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
