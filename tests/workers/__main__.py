"""The conformance test for a worker in any language. It starts its own relay and site, on loopback."""

import argparse
import asyncio
import shlex
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.workers.checks import CHECKS, failure_of
from tests.workers.site import OTHER_USER, Site, relay

EXAMPLES = """examples:
  python -m tests.workers -- node examples/node/worker.mjs
  python -m tests.workers --no-renewal -- php examples/php/worker.php

docs/guides/write-a-worker.md describes the handler. Exit code: 0 if every check passed, 1 if not."""


async def conforms(root, command, renews):
    print("The worker runs as", "the user nobody." if OTHER_USER else "you: only root can run it as another user.")
    failures = []
    async with relay(root), Site(root, "lisbon", command, Path.cwd(), renews) as site:
        for check in CHECKS:
            failures.append(failure := await failure_of(check, site))
            print(f"{check.__name__.replace('_', ' '):40}", f"FAILED: {failure}" if failure else "ok", flush=True)
    return not any(failures)


def main():
    parser = argparse.ArgumentParser(
        "python -m tests.workers", description=__doc__, epilog=EXAMPLES, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--no-renewal", action="store_true", help="the worker cannot renew its lease during a job")
    parser.add_argument("command", nargs="+", help="the command that starts the worker")
    flags = parser.parse_args()
    with TemporaryDirectory() as root:
        return 0 if asyncio.run(conforms(Path(root), shlex.join(flags.command), not flags.no_renewal)) else 1


if __name__ == "__main__":
    sys.exit(main())
