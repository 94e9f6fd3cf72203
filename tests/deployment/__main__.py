"""Run the deployment files with real systemd, Docker and Kubernetes in a virtual machine.

The guest is built from Debian's packages and cached in ~/.cache/rmb-peer-deployment. It has no network card.
This needs root on x86-64 Linux, and `apt install debootstrap qemu-system-x86 qemu-utils`.
"""

import argparse
import importlib
import json
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.deployment.guest import Shell
from tests.deployment.host import Failure, cache_directory, missing_programs
from tests.deployment.lab import Lab, Skipped
from tests.deployment.scenarios import NAMES

EXAMPLES = """examples:
  python -m tests.deployment                     all scenarios
  python -m tests.deployment systemd --keep      leave the guest running if it fails
  python -m tests.deployment --shell FOLDER 'journalctl -u rmb-peer'

exit codes: 0 all passed, 1 one failed or was skipped, 2 wrong usage or a missing program"""


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m tests.deployment",
        description=__doc__,
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"of {', '.join(NAMES)} (default: all)")
    parser.add_argument("--jobs", type=int, default=2, help="scenarios at a time (default: 2)")
    parser.add_argument("--accelerator", choices=("tcg", "kvm"), default="tcg", help="default: tcg, software emulation")
    parser.add_argument("--cuts", type=int, default=20, help="power cuts (default: 20)")
    parser.add_argument("--seed", type=int, default=1, help="fixes the moments of the power cuts (default: 1)")
    parser.add_argument("--keep", action="store_true", help="leave a failed scenario's guest running, for --shell")
    parser.add_argument("--shell", nargs=2, metavar=("FOLDER", "SCRIPT"), help="run a script in a guest that was kept")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    arguments = parser.parse_args()
    if unknown := sorted(set(arguments.scenarios) - set(NAMES)):
        parser.error(f"unknown scenario {unknown[0]}; choose from {', '.join(NAMES)}")
    if missing := missing_programs("debootstrap", "qemu-system-x86_64", "qemu-img", "mkfs.ext4", "unshare", "git"):
        parser.error(f"not installed: {', '.join(missing)}. Run apt install debootstrap qemu-system-x86 qemu-utils")
    if os.geteuid():
        parser.error("building the guest needs root; run this with sudo")
    return arguments


def run(lab: Lab, *, keep: bool) -> dict:
    """Run one scenario. Its folder with the logs is deleted unless it fails."""
    began, outcome, reason = time.monotonic(), "passed", ""
    try:
        importlib.import_module(f"tests.deployment.scenarios.{lab.name}").run(lab)
    except Skipped as error:
        outcome, reason = "skipped", str(error)
    except Exception as error:  # noqa: BLE001 (the other scenarios go on)
        detail = str(error) if isinstance(error, Failure) else traceback.format_exc()
        outcome, reason = "FAILED", f"{' '.join(lab.steps[-1:])}: {detail}\nlogs: {lab.folder}"
        print(f"{lab.name}: {reason}", file=sys.stderr, flush=True)
    if not (keep and outcome == "FAILED"):
        for guest in lab.guests:
            guest.cut()
    if outcome != "FAILED":
        shutil.rmtree(lab.folder)
    seconds = round(time.monotonic() - began)
    return {"scenario": lab.name, "outcome": outcome, "seconds": seconds, "reason": reason, "notes": lab.notes}


def shell(folder: str, script: str) -> int:
    guest = Shell(Path(folder))
    try:
        guest.connect()
    except OSError:
        print(f"no guest runs in {folder}", file=sys.stderr)
        return 2
    result = guest.attempt(script)
    print(result.out, end="")
    print(result.err, end="", file=sys.stderr)
    return result.code


def main() -> int:
    arguments = parse()
    if arguments.shell:
        return shell(*arguments.shell)
    (runs := cache_directory() / "runs").mkdir(parents=True, exist_ok=True)
    options = {"accelerator": arguments.accelerator, "cuts": arguments.cuts, "seed": arguments.seed}
    names = arguments.scenarios or NAMES
    labs = [Lab(name, Path(tempfile.mkdtemp(prefix=f"{name}-", dir=runs)), **options) for name in names]

    def stop(number: int, _frame: object) -> None:
        for guest in (guest for lab in labs for guest in lab.guests):
            guest.cut()
        os._exit(128 + number)

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(pool.map(lambda lab: run(lab, keep=arguments.keep), labs))
    if arguments.json:
        print(json.dumps(results))
    else:
        for result in results:
            print("{scenario:<12}{outcome:<9}{seconds:>5} s".format(**result))
            for line in (*result["notes"], *result["reason"].splitlines()[:1]):
                print(f"    {line}")
    return int(any(result["outcome"] != "passed" for result in results))


if __name__ == "__main__":
    sys.exit(main())
