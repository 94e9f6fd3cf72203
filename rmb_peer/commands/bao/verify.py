"""`rmb-peer bao verify`: reports which ranges of a file match its root hash."""

import argparse
from typing import Any

from rmb_peer.bao.core import BadRange, Check, Report
from rmb_peer.bao.core.constants import CHUNK_BYTES
from rmb_peer.bao.files.reading import FileBytes
from rmb_peer.bao.files.verify import findings
from rmb_peer.commands.bao.common import PROG, JsonReport, damage_fields, source_name, threads_of
from rmb_peer.commands.bao.stored import open_stored
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain
from rmb_peer.runtime.display.progress import progress

_RANGES_SHOWN = 20
"""Maximum number of damaged ranges listed on standard error; the rest are only counted."""


def verify(arguments: argparse.Namespace) -> int:
    """Run `bao verify`: check a file against its hash tree (outboard), report damage, and return the exit code."""
    outcome = JsonReport(arguments)
    with FileBytes(arguments.file) as content, FileBytes(arguments.outboard) as outboard:
        stored = open_stored(arguments, content, outboard)
        store = stored.store
        check = Check(store, arguments.root)
        report = Report(check)
        checked = 0
        with progress("verifying", store.size, not arguments.quiet) as advance:
            for finding in findings(check, threads_of(arguments), advance):
                report.add(finding)
                if report.is_full:
                    break
                checked = sum(check.span(finding.subtree))
        surplus = content.size - store.size
    bad = report.bad
    # The size can be trusted only if the last chunk verified.
    surplus = surplus if surplus > 0 and report.is_good else 0
    outcome.fields |= {
        "good": report.is_good and not surplus,
        "size": store.size if report.is_good else None,
        "good_ranges": [_byte_range(*r, store.size) for r in report.good.ranges() if r[0] * CHUNK_BYTES < checked],
        "damage": [_damage_fields(r, store.size) for r in bad],
        "complete": not report.is_full,
        "surplus_bytes": surplus,
    }
    lines = [] if arguments.ranges else [f"good: {store.size} bytes"] if report.is_good and not surplus else []
    if arguments.ranges:
        lines = _range_lines(report, store.size, checked)
    outcome.tell(store.size, lines)
    if stored.wrong_size:
        complain(PROG, stored.wrong_size)
    _complain_about(arguments, bad, store.size, report)
    if surplus:
        complain(PROG, f"{source_name(arguments)}{surplus} bytes more than the {store.size} that are verified")
    return EXIT_OK if report.is_good and not surplus else EXIT_FAILED


def _byte_range(first: int, end: int | None, size: int) -> list[int]:
    return [first * CHUNK_BYTES, size if end is None else min(end * CHUNK_BYTES, size)]


def _damage_fields(bad: BadRange, size: int) -> dict[str, Any]:
    start, end = _byte_range(bad.first, bad.end, size)
    return {"range": [start, end]} | damage_fields(bad.damage)


def _range_lines(report: Report, size: int, checked: int) -> list[str]:
    """Describe the result of verifying a file: return one line per intact or damaged byte range, sorted by offset.

    `size` is the content's length. Intact ranges are listed only if they start before the byte offset `checked`.
    """
    rows = [(*_byte_range(*r, size), "good") for r in report.good.ranges() if r[0] * CHUNK_BYTES < checked or not size]
    rows += [(*_byte_range(bad.first, bad.end, size), f"bad   {bad.damage}") for bad in report.bad]
    return [f"{start}-{end} {text}" for start, end, text in sorted(rows)]


def _complain_about(arguments: argparse.Namespace, bad: list[BadRange], size: int, report: Report) -> None:
    name = source_name(arguments)
    for damaged in bad[:_RANGES_SHOWN]:
        start, end = _byte_range(damaged.first, damaged.end, size)
        complain(PROG, f"{name}bytes {start} to {end} failed verification: {damaged.damage}")
    if len(bad) > _RANGES_SHOWN:
        complain(PROG, f"{name}{len(bad) - _RANGES_SHOWN} more damaged ranges; list them with --ranges")
    if report.is_full:
        complain(PROG, f"{name}too much damage to list: the check stopped there")
