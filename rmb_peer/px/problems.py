"""The problems that follow from the fields of a member's status, and their text."""

from collections.abc import Iterator
from typing import Any

from rmb_peer.px.api.removal import is_removed
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.runtime.status_causes import (
    is_about_certificate,
)

_WITH_COLON = ("clock_skew", "journal_unverified", "voter_unlisted")
"""Codes whose released text, which programs may search for, has a colon before the remedy."""


def sentence(problem: Problem) -> str:
    """Return a problem as one line, for the log and the status."""
    return problem.cause + (": " if problem.code in _WITH_COLON else "; ") + problem.remedy


def listed_problems(status: dict[str, Any]) -> list[Problem]:
    """Return the problems in a member's status."""
    return [Problem.from_json(fields) for fields in status["problems"]]


def cluster_problems(status: dict[str, Any]) -> Iterator[Problem]:
    """Yield the problems with the majority, the disks and the connections. They do not concern a removed member."""
    if is_removed(status):
        return
    if status["voters"] is None:
        cause = "the cluster is not bootstrapped yet: all members must be connected once"
        remedy = "to bootstrap it without a member: px members CONFIG.json found --without NAME"
        yield Problem("not_bootstrapped", Severity.CRITICAL, cause, remedy)
    elif not status["majority"]:
        cause = "no majority can be reached: nothing is committed until more members are back"
        remedy = (
            "this ends by itself when they return; if it lasts, check that they run and can be reached. "
            "Only if their disks are lost for good, read `px recover --help`"
        )
        if any(map(is_about_certificate, status["not_connected"].values())):
            remedy = "check the certificates and the clocks"
        yield Problem("no_majority", Severity.CRITICAL, cause, remedy)
    if status["disk_full"]:
        cause = f"the disk of {status['member']} is full: it accepts nothing until space is freed"
        yield Problem("disk_full", Severity.CRITICAL, cause, "enlarge it, or delete files outside the data directory")
    for name in status["lost_disks"]:
        yield Problem("disk_lost", Severity.WARNING, f"{name} has lost its disk", "a majority lets it vote again")
    for name, reason in status["not_connected"].items():
        yield Problem("member_disconnected", Severity.WARNING, f"{name} is not connected: {reason}", "see its log")
    for name, count in status["rejected"].items():
        yield Problem("messages_rejected", Severity.WARNING, f"rejected {count} messages from {name}", "see the log")
