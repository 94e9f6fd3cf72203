"""Measure the branch coverage of each module that authorizes, by its own tests alone.

    python -m tests.authorization_coverage [WORD ...]

Words select modules by their paths. Child processes are not measured. The exit code is 1 if a test fails.
"""

import argparse
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[1]
MODULES = {
    "rmb_peer/endpoint/gate.py": "endpoint/test_excluded.py endpoint/test_guests.py gateway/test_authorize_first.py",
    "rmb_peer/endpoint/guests.py": "gateway/test_partner_rules.py",
    "rmb_peer/endpoint/outsiders.py": "",
    "rmb_peer/gateway/access.py": "gateway/test_partner_rules.py gateway/test_network_groups.py",
    "rmb_peer/connections/switch.py": "connections/test_guards.py",
    "rmb_peer/bridges/admission.py": "",
    "rmb_peer/gossip/core/tickets.py": "",
    "rmb_peer/http/proxy/access.py": "",
    "rmb_peer/monitoring/status_page/access.py": "",
    "relay/signin/admission.py": "",
    "relay/signin/membership.py": "",
    "relay/signin/token.py": "",
    "relay/registry/access.py": "",
    "relay/federation/address_policy.py": "",
    "relay/federation/inbound/admission.py": "",
    "relay/directory/border.py": "",
    "relay/network/partners/imports.py": "",
}
"""Each module, with the files that test it besides the one that has its name."""


def own_tests(module: str) -> list[Path]:
    path = ROOT / "tests" / module.removeprefix("rmb_peer/")
    return [path.with_name(f"test_{path.name}"), *(ROOT / "tests" / name for name in MODULES[module].split())]


def measure(module: str) -> bool:
    """Print a module's coverage and the branches that were missed. Return whether its tests passed."""
    with TemporaryDirectory() as directory:
        coverage, data = [sys.executable, "-m", "coverage"], f"--data-file={directory}/data"
        tests = ["-m", "pytest", "-q", "-n0", "-m", "not long_simulation", *own_tests(module)]
        for arguments in (["run", data, "--branch", f"--include={module}", *tests], ["report", data, "-m"]):
            done = subprocess.run([*coverage, *arguments], cwd=ROOT, capture_output=True, text=True)
            if done.returncode:
                print(f"{module} was not measured:\n{done.stdout}{done.stderr}", file=sys.stderr)
                return False
    row = next(line for line in done.stdout.splitlines() if line.startswith(module))
    percent, *missed = row.split()[5:]
    print(f"{module:44}{percent:>4}", *missed, flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", default=[""])
    words = parser.parse_args().words
    if not (chosen := [module for module in MODULES if any(word in module for word in words)]):
        parser.error(f"choose among {', '.join(MODULES)}")
    passed = [measure(module) for module in chosen]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
