"""Run examples/shops through seven short days with deployments and mishaps, and judge it from outside.

examples:
  python -m tests.faults.shops --seed 2
  python -m tests.faults.shops --mishaps disk,line --keep
  python -m tests.faults.shops --days 1 --sabotage

exit codes: 0 all checks passed; 1 a check failed, or the run broke off; 2 wrong usage, or software is missing
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from examples.shops.run import PATH, Company, missing_software
from tests.benchmarks.wan import link
from tests.faults.shops.plan import MISHAPS, mishaps_of
from tests.support.first_release import OLDEST_PEER, first_release
from tests.support.processes import ROOT

_ISOLATED = (
    *("setsid", "setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"),
    *("sh", "-c", 'mount -t tmpfs none /dev/shm && "$@"; exit', "init"),  # the shell stays, to reap orphans
)
"""Runs a command so that no process, mount or shared memory outlives it or its caller."""


def obstacle():
    """Return why this machine cannot run the week, or an empty string."""
    programs = ("prometheus", "nats-server", "git", "setpriv", "unshare")
    if missing := missing_software() + [name for name in programs if not shutil.which(name, path=PATH)]:
        return f"cannot find {', '.join(missing)}: run .ci/toolchains, and install the extras test and test-frameworks"
    if subprocess.run(["git", "cat-file", "-e", OLDEST_PEER], cwd=ROOT, capture_output=True).returncode:
        return f"the relay of 0.11.0 needs the commit {OLDEST_PEER}: use a full clone"
    return link.obstacle() or subprocess.run([*_ISOLATED, "true"], capture_output=True, text=True).stderr


def _parse(words):
    parser = argparse.ArgumentParser(
        "python -m tests.faults.shops", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seed", type=int, default=1, help="chooses the mishaps, links and traffic (default: 1)")
    parser.add_argument("--days", type=int, default=7, help="the number of days (default: 7)")
    parser.add_argument("--mishaps", help=f"instead of --days, one of these for each day: {','.join(MISHAPS)}")
    parser.add_argument("--speedup", type=int, choices=range(1, 5), default=4, help="divides each `for` (default: 4)")
    parser.add_argument("--sabotage", action="store_true", help="do damage that must fail every check")
    parser.add_argument("--keep", action="store_true", help="keep the logs of a run that passes, too")
    parser.add_argument("--json", action="store_true", help="print the report as JSON")
    flags = parser.parse_args(words)
    if flags.days < 1:
        parser.error("--days must be at least 1")
    flags.mishaps = flags.mishaps.split(",") if flags.mishaps else mishaps_of(flags.seed, flags.days)
    if set(flags.mishaps) - set(MISHAPS) or flags.mishaps.count("upgrade") > 1:
        parser.error(f"--mishaps takes {','.join(MISHAPS)}, and the upgrade only once")
    if reason := obstacle():
        parser.error(reason)
    return flags


def _print(report):
    for name, value in report.items():
        if name != "violations":
            print(f"{name}: {value}")
    for check, violations in report["violations"].items():
        print(f"{check}: {f'FAILED ({len(violations)})' if violations else 'passed'}", *violations[:10], sep="\n  ")


def main(words=None):
    flags = _parse(words)
    folder = Path(tempfile.mkdtemp(prefix="shops-"))
    print(f"The logs are in {folder}.", file=sys.stderr)
    Company(folder, port=0).install()
    first_release(folder / "release", OLDEST_PEER)
    plan = {name: getattr(flags, name) for name in ("seed", "mishaps", "speedup", "sabotage")}
    (folder / "plan.json").write_text(json.dumps(plan))
    if subprocess.run([*_ISOLATED, sys.executable, "-m", "tests.faults.shops.inside", folder], cwd=ROOT).returncode:
        return 1
    report = json.loads((folder / "report.json").read_text())
    if flags.json:
        print(json.dumps(report))
    else:
        _print(report)
    has_failed = any(report["violations"].values())
    if not (has_failed or flags.keep):
        shutil.rmtree(folder)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
