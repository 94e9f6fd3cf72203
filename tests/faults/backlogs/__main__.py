"""Lets a backlog meet a slow reader, restarts every program, and checks the reader's records."""

import argparse
import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

from tests.faults.backlogs.table import AT_ONCE, ROWS, failed_rows
from tests.support.forks import Forks
from tests.support.lean_processes import keep_bytecode, trust_nobody


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.backlogs", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"default: all of {', '.join(ROWS)}")
    parser.add_argument("--small", action="store_true", help="use the sizes of CI")
    parser.add_argument("--at-once", type=int, default=AT_ONCE, help="rows that run together; default: %(default)s")
    options = parser.parse_args()
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"there is no row {min(unknown)}: choose from {', '.join(ROWS)}")
    folder = Path(tempfile.mkdtemp(prefix="backlogs-"))
    print(f"logs and records are in {folder}, and stay there after a failure", flush=True)
    keep_bytecode()
    trust_nobody()
    with Forks() as forks, forks.in_use():
        failed = asyncio.run(failed_rows(options.rows or ROWS, folder, is_small=options.small, at_once=options.at_once))
    if failed:
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
