"""Prints the result of a mixed campaign, or of one with operations or partners."""

import json
from collections import defaultdict
from dataclasses import asdict

from rmb_peer.runtime.display.tables import print_table
from tests.faults.checker import Result, Violation
from tests.faults.mixed import MixedPlan
from tests.faults.operations.world import OperationsPlan
from tests.faults.partners.campaign import PartnersPlan

EXAMPLES = 4


def print_json(plan: MixedPlan | OperationsPlan | PartnersPlan, result: Result, faults: dict[str, int]) -> None:
    """For scripts, with every violation."""
    figures = {"good": not result.violations, "seed": plan.seed, "duration_s": plan.duration_s, "faults": faults}
    violations = [asdict(violation) for violation in result.violations]
    print(json.dumps(figures | {"counts": result.counts, "excused": result.excused, "violations": violations}))


def print_text(plan: MixedPlan | OperationsPlan | PartnersPlan, result: Result, faults: dict[str, int]) -> None:
    """For people, with the first violations of each kind."""
    for title, counts in (("fault", faults), ("messages", result.counts), ("excused by a rollback", result.excused)):
        if counts:
            print_table([title, "count"], [[name, str(count)] for name, count in sorted(counts.items())], numbers={1})
            print()
    groups: defaultdict[str, list[Violation]] = defaultdict(list)
    for violation in result.violations:
        groups[f"{violation.where}: {violation.rule}"].append(violation)
    for title, group in groups.items():
        examples = ", ".join(f"{one.key} at {one.at_s:.1f} s" for one in group[:EXAMPLES])
        print(f"{title}: {len(group)} ({examples}{', ...' if len(group) > EXAMPLES else ''})")
    print(f"seed {plan.seed}: {f'FAILED, {len(result.violations)} violations' if groups else 'passed'}")
