"""The part of a run that is inside its namespaces. It reads `plan.json`, and writes the history and the report."""

import json
import sys
from collections import Counter
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from tests.faults.shops.checker import judge, judged_calls
from tests.faults.shops.sabotage import SabotagedWeek
from tests.faults.shops.week import Week
from tests.faults.shops.world import World


def main(folder):
    plan = json.loads((folder / "plan.json").read_text())
    with ExitStack() as stack:
        week = (SabotagedWeek if plan["sabotage"] else Week)(World(folder, stack), plan["seed"], plan["speedup"])
        history = week.history
        try:
            week.live(plan["mishaps"])
        finally:
            (folder / "history.json").write_text(json.dumps(asdict(history)))
        figures = {
            "accepted": Counter(key.partition("-")[0] for key in history.accepted),
            "handler_runs": len(history.runs),
            "calls": len(history.calls),
            "calls_judged": len(judged_calls(history)),
            "receipts": sum(map(len, history.receipts.values())),
            "pages": Counter(f"{page.code} at {page.site}" for page in history.pages),
            "pending_alerts": Counter(f"{page.code} at {page.site}" for page in week.pager.pages("pending")),
        }
    (folder / "report.json").write_text(json.dumps(plan | figures | {"violations": judge(history)}))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
