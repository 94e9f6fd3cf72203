"""The problems that the manual lists."""

import re

from tests.support.processes import ROOT

_SEVERITIES = {
    "wakes somebody (critical)": "critical",
    "wakes somebody": "error",
    "can wait": "error",
    "warning": "warning",
}


def documented_rows(program=None):
    """Return the code, severity and alert level of each problem in a program's section, or in all."""
    text = (ROOT / "docs/reference/problems.md").read_text()
    section = text.split(f"\n## {program}\n")[1].split("\n## ")[0] if program else text
    return {
        (code, _SEVERITIES[urgency], "wake" if urgency.startswith("wakes") else "look")
        for code, urgency in re.findall(r"(?m)^\| `(\w+)` \| ([^|]+) \|", section)
    }


def documented_severities(program):
    return {code: severity for code, severity, _ in documented_rows(program)}
