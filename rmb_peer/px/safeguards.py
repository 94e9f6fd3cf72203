"""Warnings about stalls, clock skew between px members, and a write-ahead log that was replaced by an older copy."""

import logging
from pathlib import Path

from rmb_peer.px.core.entries import name_of
from rmb_peer.px.core.member import Member
from rmb_peer.px.problems import sentence
from rmb_peer.px.storage import origin
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity

STALLED_S = 15

_log = get_logger("px")


class Safeguards:
    """Warns of stalls, clock skew, and a write-ahead log that was replaced by an older copy (rollback).

    A suspected rollback is recorded on disk until the log has been checked against the other voters (DESIGN.md, R11).

    Attributes:
        suspect: the write-ahead log may lack votes that this member has cast.
    """

    def __init__(self, directory: Path, member: Member) -> None:
        self._directory = directory
        self._member = member
        self._verified_with: int | None = None
        self._logged: set[str] = set()
        self.suspect = origin.is_suspect(directory) and member.replica.state.configuration is not None
        if self.suspect:
            text = "the data directory is a copy; checking it against the other voters before voting"
            event(_log, logging.WARNING, text, directory=str(directory))
        else:
            self._mark(suspect=False)

    def rolled_back(self, witness: str) -> None:
        """Report that this member's journal is an outdated copy, such as a restored backup.

        Log an error, and mark the journal as suspect on disk. `witness` is the voter that has seen one of the votes
        that the journal lacks.
        """
        text = "the journal is an earlier copy; recovering its votes from the other voters before voting"
        event(_log, logging.ERROR, text, witness=name_of(witness))
        self._verified_with = None
        self._mark(suspect=True)

    def verified(self, written: int, synced: int) -> None:
        """Record that votes missing from this member's write-ahead log were recovered from the other voters.

        The log stays marked as suspect until the repair is on disk.

        Args:
            written: the id of the disk write that completes the repair. Write ids increase.
            synced: the id of the last write that is already durable.
        """
        self._verified_with = written
        self.synced(synced)

    def synced(self, token: int) -> None:
        """Record that the journal writes up to the id `token` are durable.

        These writes may complete the repair of a journal that had lost votes. In that case, remove the mark that says
        that the journal may have been rolled back.
        """
        if self._verified_with is not None and token >= self._verified_with:
            self._verified_with = None
            self._mark(suspect=False)
            event(_log, logging.INFO, "the journal holds all that the other voters know; voting again")

    def _mark(self, *, suspect: bool) -> None:
        self.suspect = suspect
        try:
            origin.mark(self._directory, suspect=suspect)
        except OSError as error:  # a full disk must not stop the member
            event(_log, logging.WARNING, "cannot record the state of the data directory", reason=str(error))

    def problems(self) -> list[Problem]:
        """Return the problems with stalls, clock skew and a suspected journal rollback."""
        return list(self._by_subject().values())

    def tick(self) -> None:
        """Log the problems that are new since the last call."""
        problems = self._by_subject()
        for subject in problems.keys() - self._logged:
            event(_log, logging.WARNING, sentence(problems[subject]))
        self._logged = set(problems)

    def _by_subject(self) -> dict[str, Problem]:
        member = self._member
        problems = {}
        for other, skew_ms in member.clocks.skews_ms(member.replica.now_s).items():
            direction = "ahead of" if skew_ms > 0 else "behind"
            cause = f"the clock of {name_of(other)} is {abs(skew_ms) // 1000} s {direction} this member's"
            problems[other] = Problem("clock_skew", Severity.WARNING, cause, "check NTP on both")
        if member.commits_are_stalled(STALLED_S):
            cause = f"messages wait, but nothing was committed for {STALLED_S} s"
            remedy = "check the disks and links of the voters: run `px status` at each"
            problems["commits"] = Problem("commits_stalled", Severity.CRITICAL, cause, remedy)
        if member.disk_is_stalled(STALLED_S):
            cause = f"the disk of {name_of(member.me)} has completed no write for {STALLED_S} s"
            problems["disk"] = Problem("disk_stalled", Severity.ERROR, cause, "repair it, or replace the member")
        if member.rejoin.strict:
            cause = "this member does not vote, because its journal may be an earlier copy"
            remedy = "it is fetching what it lacks"
            if awaited := ", ".join(map(name_of, member.rejoin.missing())):
                mark = self._directory / origin.ORIGIN
                remedy = f"start {awaited}. Only if it is certainly the latest state, remove {mark} and restart"
            problems[""] = Problem("journal_unverified", Severity.WARNING, cause, remedy)
        return problems
