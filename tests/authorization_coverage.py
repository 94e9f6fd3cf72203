"""Measure the branch coverage of each module that authorizes or verifies, by its own tests alone.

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
    "rmb_peer/protocol/directory/keys.py": "",
    "rmb_peer/protocol/directory/keys_fact.py": "protocol/directory/test_keys.py",
    "rmb_peer/protocol/directory/entry.py": (
        "protocol/directory/test_entries.py test_protocol_checks.py protocol/directory/test_merging.py"
    ),
    "rmb_peer/protocol/directory/relay_entries.py": (
        "relay/network/test_relay_entries.py test_protocol_checks.py registry/network/test_key_changes.py"
    ),
    "rmb_peer/protocol/signatures.py": "",
    "rmb_peer/protocol/envelope.py": "protocol/test_forgery.py test_protocol_checks.py",
    "rmb_peer/protocol/large_envelope.py": "",
    "rmb_peer/protocol/token.py": "protocol/test_working_keys.py test_protocol_checks.py",
    "rmb_peer/protocol/twin_record.py": "protocol/test_working_keys.py test_protocol_checks.py",
    "rmb_peer/protocol/name_record.py": "",
    "rmb_peer/protocol/working_keys.py": "test_protocol_checks.py",
    "rmb_peer/protocol/sealed/proofs.py": "protocol/sealed/test_forms.py test_protocol_checks.py",
    "rmb_peer/protocol/sealed/prekeys.py": "protocol/sealed/test_forms.py test_protocol_checks.py",
    "rmb_peer/protocol/sealed/epochs.py": (
        "protocol/sealed/test_forms.py protocol/sealed/test_outer_fields.py test_protocol_checks.py"
    ),
    "rmb_peer/registry/network/key_changes.py": "",
    "rmb_peer/apps/command_filter.py": "",
    "rmb_peer/gossip/signatures.py": "gossip/test_quotas.py gossip/test_excluded_authors.py",
    "rmb_peer/endpoint/gate.py": (
        "endpoint/test_excluded.py endpoint/test_guests.py gateway/test_authorize_first.py endpoint/test_gate_steps.py"
    ),
    "rmb_peer/endpoint/guests.py": "gateway/test_partner_rules.py endpoint/test_gate_steps.py",
    "rmb_peer/endpoint/outsiders.py": "",
    "rmb_peer/gateway/access_control/access.py": (
        "gateway/test_partner_rules.py gateway/test_network_groups.py endpoint/test_gate_steps.py "
        "gateway/test_access_decisions.py gateway/test_access_model.py"
    ),
    "rmb_peer/gossip/core/tickets.py": "",
    "rmb_peer/http/proxy/access.py": "",
    "rmb_peer/monitoring/status_page/access.py": "",
    "relay/signin/admission.py": "",
    "relay/signin/membership.py": "",
    "relay/signin/token.py": "",
    "relay/federation/address_policy.py": "relay/directory/test_border_rules.py",
    "relay/federation/identity.py": "",
    "relay/federation/inbound/admission.py": "",
    "relay/network/partners/imports.py": "",
    "rmb_peer/px/certs.py": "",
    "rmb_peer/remaphore/core/envelopes.py": "remaphore/test_rules.py remaphore/test_vectors.py",
    "rmb_peer/endpoint/large.py": "endpoint/test_large_queue.py",
    "rmb_peer/apps/entrance.py": "apps/test_forwarder.py",
    "rmb_peer/apps/listening.py": "apps/test_entrance.py",
    "rmb_peer/apps/logins.py": "apps/test_entrance.py",
    "rmb_peer/apps/rights.py": "apps/test_entrance.py",
    "rmb_peer/apps/passwords.py": "apps/test_session.py",
    "rmb_peer/apps/session.py": "",
    "rmb_peer/gateway/configuration/live_rules.py": (
        "gateway/test_less_access.py gateway/test_network_groups.py gateway/test_tables.py "
        "gateway/test_cached_decisions.py gateway/test_partner_rules.py endpoint/test_gate_steps.py"
    ),
    "rmb_peer/endpoint/receiver.py": (
        "endpoint/test_endpoint.py endpoint/test_batches.py gateway/test_forgery.py endpoint/test_excluded.py "
        "gateway/test_authorize_first.py"
    ),
    "rmb_peer/connections/switch.py": "connections/test_guards.py connections/test_switch_input.py",
    "rmb_peer/bridges/transports/admission.py": (
        "bridges/test_admission_rules.py gateway/test_partner_rules.py gateway/test_less_access.py"
    ),
    "relay/registry/access.py": "",
    "relay/directory/border.py": "relay/directory/test_border_rules.py",
    "rmb_peer/registry/network/copy.py": (
        "registry/network/test_network_trust.py registry/network/test_key_changes.py registry/network/test_new_key.py"
    ),
    "relay/network/peers/copying.py": "relay/network/test_copying.py",
}
"""Each module, with the files that test it besides the one that has its name. Those with slow tests come last."""


def own_tests(module: str) -> list[Path]:
    path = ROOT / "tests" / module.removeprefix("rmb_peer/")
    return [*path.parent.glob(f"test_{path.name}"), *(ROOT / "tests" / name for name in MODULES[module].split())]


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
    print(f"{module:48}{percent:>4}", *missed, flush=True)
    return True


def chosen_modules(description: str) -> list[str]:
    """Return the modules that the command line selects."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", default=[""])
    words = parser.parse_args().words
    if not (chosen := [module for module in MODULES if any(word in module for word in words)]):
        parser.error(f"choose among {', '.join(MODULES)}")
    return chosen


def main() -> int:
    passed = [measure(module) for module in chosen_modules(__doc__)]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
