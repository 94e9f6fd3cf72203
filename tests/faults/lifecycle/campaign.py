"""Runs many sequences side by side, shrinks the failed ones, and reports."""

import json
import shutil
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path

from tests.faults.lifecycle.model import Action, parse, written
from tests.faults.lifecycle.programs import Release, forking
from tests.faults.lifecycle.sequences import shrink
from tests.faults.lifecycle.trial import Trial

DATA_CHARS_MAX = 45  # with a longer path, an embedded Redis puts its socket elsewhere


@dataclass(frozen=True)
class LifecyclePlan:
    """The sequences by name, and how to run them. `shrink` is the most runs spent on one kind of violation."""

    sequences: dict[str, list[Action]]
    programs: Path
    jobs: int = 8
    settle: float = 120
    shrink: int = 40


def run_lifecycle(plan: LifecyclePlan, data: Path, as_json: bool) -> int:
    """Run the campaign and print its report. Returns the exit code."""
    pool = ThreadPoolExecutor(plan.jobs)
    try:
        with forking(plan.programs) as release:
            campaign = _Campaign(plan, data, release, pool)
            if violations := campaign.trial("setup", [])["violations"]:  # this also warms the fork server up
                _tell(f"the campaign could not start: {violations}")
                return 3
            report = campaign.run()
    finally:
        pool.shutdown(cancel_futures=True)
    print(json.dumps(report) if as_json else _text(report))
    return 0 if report["good"] else 1


class _Campaign:
    def __init__(self, plan: LifecyclePlan, data: Path, release: Release, pool: ThreadPoolExecutor) -> None:
        self._plan, self._data, self._release, self._pool = plan, data, release, pool
        self._begin_s, self._numbers, self._runs = time.monotonic(), count(1), Counter()
        self._results: list[dict] = []
        self._shortest: dict[str, dict] = {}

    def trial(self, name: str, actions: list[Action]) -> dict:
        begin_s, violations = time.monotonic(), {}
        for kind, text in Trial(self._release, self._data / name, self._plan.settle).run(actions):
            violations.setdefault(kind, []).append(text)
        if not violations:
            shutil.rmtree(self._data / name)
        seconds = round(time.monotonic() - begin_s)
        return {"name": name, "actions": written(actions), "seconds": seconds, "violations": violations}

    def run(self) -> dict:
        trials = [self._pool.submit(self.trial, *sequence) for sequence in self._plan.sequences.items()]
        for trial in as_completed(trials):
            self._results.append(result := trial.result())
            self._record(f"{len(self._results)}/{len(trials)}", result)
        for kind in list(self._shortest):
            shrink(parse(self._shortest[kind]["actions"]), partial(self._first_failing, kind))
        return self._report()

    def _first_failing(self, kind: str, candidates: list[list[Action]]) -> list[Action] | None:
        while batch := candidates[: min(self._plan.jobs, self._plan.shrink - self._runs[kind])]:
            candidates = candidates[len(batch) :]
            self._runs[kind] += len(batch)
            results = list(self._pool.map(self.trial, [f"shrink-{next(self._numbers)}" for _ in batch], batch))
            for result in results:
                self._record(f"shrinking {kind}:", result)
            if failed := [result for result in results if kind in result["violations"]]:
                return parse(failed[0]["actions"])
        return None

    def _record(self, stage: str, result: dict) -> None:
        for kind in result["violations"]:
            both = self._shortest.get(kind, result), result
            self._shortest[kind] = min(both, key=lambda one: len(parse(one["actions"])))
        _tell(f"{stage} {result['name']}, {result['seconds']} s: {', '.join(result['violations']) or 'passed'}")
        (self._data / "report.json").write_text(json.dumps(self._report(), indent=1))

    def _report(self) -> dict:
        passed = sum(not result["violations"] for result in self._results)
        return {
            "good": passed == len(self._plan.sequences),
            "passed": passed,
            "seconds": round(time.monotonic() - self._begin_s),
            "shortest": self._shortest,
            "sequences": self._results,
        }


def _text(report: dict) -> str:
    lines = [f"{report['passed']} of {len(report['sequences'])} sequences passed in {report['seconds']} s"]
    for kind, shortest in report["shortest"].items():
        names = [result["name"] for result in report["sequences"] if kind in result["violations"]]
        lines += ["", f"{kind}: {', '.join(names) or 'found while shrinking'}"]
        lines += [f"  {shortest['name']}: {shortest['violations'][kind][0]}", f"  --replay '{shortest['actions']}'"]
    return "\n".join(lines)


def _tell(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
