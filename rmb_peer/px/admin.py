"""Administration of a running member: status, membership changes, configuration reloads and warnings."""

import logging
from collections.abc import Callable, Iterator
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from cryptography import x509

from rmb_peer.px.api.removal import REMOVED, UNDO_REMOVAL, WAS_REMOVED
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import Configuration, Entry, name_of
from rmb_peer.px.core.membership import REMOVED_MAX
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.validation import is_member_name
from rmb_peer.px.preflight import credential_warnings
from rmb_peer.px.problems import cluster_problems, sentence
from rmb_peer.px.settings import Settings, read_settings
from rmb_peer.px.transport.peers import MemberLinks
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, ProblemSource, Severity

WARN_TICKS = 10
FAR_BEHIND = 10_000
"""The number of unread messages from which the status warns of a local reader."""
_RELOADED = ("certificate", "key", "roots", "peers", "warnings")
_log = get_logger("px")


class AdminHandler:
    """Executes an operator's requests to a running px member: report status, change the voters, reload settings.

    It reads the state of the Paxos state machine directly, but changes that state only by passing events to the
    callback `tell`. The status also lists the problems of the components in `sources`. `unread` returns how many
    messages wait for the reader of the output, and for the slowest reader of the socket.
    """

    def __init__(
        self,
        settings: Settings,
        replica: Replica,
        links: MemberLinks,
        tell: Callable[[ev.Event], None],
        pipe_problems: Callable[[], list[str]] = list,
        *,
        sources: tuple[ProblemSource, ...] = (),
        unread: Callable[[], dict[str, int]] = dict,
    ) -> None:
        self._sources = (self._local_warnings, self._settings_problems, self._membership_problems, *sources)
        self._reload_failure = ""
        self._pipe_problems = pipe_problems
        self._unread = unread
        self._settings = settings
        self._replica = replica
        self._links = links
        self._tell = tell
        self._loaded = self._seen = self._stamps()
        self._ticks = 0
        self._warned: list[str] = []
        self._wish: ev.Change | None = None
        self._voted = self._votes()
        self._lost_vote_at = 0
        replica.applied.append(self._applied)

    def answer(self, question: dict[str, Any]) -> dict[str, Any] | None:
        """Handle an admin request and return the response; None if `question` is not an admin request.

        A key in `question` selects the operation. `status` queries the member's status, `voters` changes the voting
        members, and `found_without` bootstraps the cluster without the named members.
        Beside `voters`, `remove` names further members to remove, and `readmit` those whose removal ends.
        """
        match {"remove": [], "readmit": []} | question:
            case {"status": _}:
                return self.status()
            case {"voters": list(names), "remove": list(remove), "readmit": list(readmit)}:
                wrong = self._change([str(name) for name in names], tuple(map(str, remove)), tuple(map(str, readmit)))
            case {"found_without": list(names)}:
                wrong = self._found_without([str(name) for name in names])
            case _:
                return None
        return {"error": wrong} if wrong else {}

    def status(self) -> dict[str, Any]:
        """Return this member's status and its view of the other members, as printed by `px status --json`."""
        replica = self._replica
        state = self._replica.state
        links = self._links
        voters = state.configuration.voters if state.configuration else ()
        names = [name_of(voter) for voter in voters]
        reported = [problem for source in self._sources for problem in source()]
        status = {
            "member": name_of(replica.me),
            "cluster": state.eras[-1].cluster if links.card.cluster in dict(state.eras) else None,
            "recovered": {"cluster": state.eras[-2].cluster, "number": state.eras[-1].after}
            if state.eras[1:]
            else None,
            "leader": name_of(replica.election.leader.member) or None,
            "majority": replica.election.reaches and not self._is_removed(),
            "number": state.number,
            "digest": state.digest.hex(),
            "votes": self._votes(),
            "voters": names or None,
            "removed": sorted({*state.removed(), *([name_of(replica.me)] if self._is_removed() else [])}),
            "still_needed": bool(self._lost_vote_at) and self._is_still_needed(),
            "readers": sorted(replica.left_out.intersection(links.carriers()).union(replica.readers)),
            "lost_disks": [name_of(m) for m in (replica.me, *replica.links) if name_of(m) in names and m not in voters],
            "slots": replica.acceptor.mark,
            "slots_synced": replica.synced_by_majority({}),
            "slots_behind": {name_of(m): max(0, replica.acceptor.mark - mark) for m, mark in replica.marks.items()},
            "unread": self._unread(),
            "carriers": links.carriers(),
            "not_connected": links.why_not(),
            "guests_ms": {name: round(1000 * s, 1) for name, s in links.guests.round_trip_s.items()},
            "guests_paxos": dict(links.guests.paxos_messages),
            "guests_rejected": links.guests.rejected,
            "rejected": dict(links.rejected),
            "disk_full": replica.disk_is_full,
            "message_bytes_max": self._settings.message_bytes_max,
            "changes_need_majority": replica.changes_need_majority,
            "warnings": [sentence(problem) for problem in reported],
        }
        return status | {"problems": [problem.to_json() for problem in (*cluster_problems(status), *reported)]}

    def tick(self) -> None:
        """Do the member's periodic upkeep: reload its certificate and configuration files if they have changed, resend
        a pending request to change the voters, and log new warnings.

        Call this once per second.
        """
        seen, self._seen = self._seen, self._stamps()
        if seen == self._seen != self._loaded:  # wait one tick: certificate and key are not copied atomically
            self.reload()
        if self._wish is not None:
            self._tell(self._wish)
        if self._ticks % WARN_TICKS == 0 or self._is_removed():
            warned = self._warned
            self._warned = [sentence(problem) for problem in (*self._settings_problems(), *self._membership_problems())]
            for text in self._warned:
                if text not in warned:
                    event(_log, logging.WARNING, text)
        self._ticks += 1

    def _local_warnings(self) -> Iterator[Problem]:
        for cause in self._pipe_problems():
            yield Problem("pipe_unusable", Severity.WARNING, cause, "check log.in and log.out")
        for way, count in self._unread().items():
            if count >= FAR_BEHIND:
                remedy = "check that program; it loses messages that outlast log.keep_bytes or log.keep_s"
                yield Problem("reader_behind", Severity.WARNING, f"a reader of the {way} is far behind", remedy)

    def _settings_problems(self) -> Iterator[Problem]:
        for cause in self._settings.warnings:
            yield Problem("setting_doubtful", Severity.WARNING, cause, f"check {self._settings.file}")
        shown = {name: x509.load_der_x509_certificate(der) for name, der in self._links.certificates.items()}
        for cause in credential_warnings(self._settings, self._links.hellos.credentials, shown):
            yield Problem("certificate_doubtful", Severity.WARNING, cause, "see `px certs --help`")
        if self._reload_failure:
            cause = f"the changed files were rejected, so the old settings still apply: {self._reload_failure}"
            yield Problem("reload_rejected", Severity.ERROR, cause, "correct them before the next start")

    def _membership_problems(self) -> Iterator[Problem]:
        replica = self._replica
        me = name_of(replica.me)
        if self._is_removed():
            yield Problem("member_removed", Severity.CRITICAL, WAS_REMOVED.format(me), UNDO_REMOVAL.format(me))
        elif (configuration := replica.state.configuration) is not None and not self._is_behind():
            voters = set(map(name_of, configuration.voters))
            for name in sorted(voters - {peer.name for peer in self._settings.peers} - {me}):
                remedy = f"add it there, or run px members CONFIG.json remove {name}"
                yield Problem("voter_unlisted", Severity.WARNING, f"{name} is a voter but is not in `servers`", remedy)
            following = self._links.carriers().keys() - voters - replica.left_out - set(configuration.invited)
            for name in sorted(following.difference(replica.state.removed())):
                remedy = f"to make it a voter: px members CONFIG.json add {name}"
                yield Problem("member_without_vote", Severity.WARNING, f"{name} is a non-voting member", remedy)

    # --- voters -------------------------------------------------------------------------------------------------------

    def _votes(self) -> bool:
        return self._replica.state.configuration is not None and self._replica.me in self._replica.voters()

    def _is_removed(self) -> bool:
        return self._links.removals is not None and self._links.removals.includes_me()

    def _is_behind(self) -> bool:
        return self._replica.acceptor.mark < max(self._replica.marks.values(), default=0)

    def _change(self, names: list[str], remove: tuple[str, ...], readmit: tuple[str, ...]) -> str:
        replica = self._replica
        if not all(map(is_member_name, remove + readmit)):
            return "a member's name has 1 to 255 printable characters"
        if max(len(replica.state.removed() + remove), len(readmit)) > REMOVED_MAX:
            return f"a cluster records at most {REMOVED_MAX} removed members"
        ids = {name_of(member): member for member in (*replica.voters(), *replica.links, replica.me)}
        for name in names:
            if name in replica.state.removed():
                return REMOVED.format(name)
            if name not in ids:
                return f"{name} cannot be reached"
            reader = self._links.card.reader if ids[name] == replica.me else name in replica.left_out
            if reader and ids[name] not in replica.voters():
                return f"{name} is a reader: remove log.reader from its configuration file and `reader` from `servers`"
        if not names:
            return "the cluster needs at least one voter"
        change = ev.Change(tuple(ids[name] for name in names), remove, readmit)
        self._wish = change if replica.changes_need_majority else None
        self._tell(change)
        return ""

    def _found_without(self, names: list[str]) -> str:
        if self._links.card.cluster:
            return "the cluster is already bootstrapped"
        for name in names:
            if name not in self._links.why_not():
                return f"{name} is not one of the disconnected members"
        for name in names:
            self._tell(ev.LeftOut(name))
        return ""

    def _applied(self, entry: Entry) -> None:
        if type(entry) is Configuration:
            self._wish = None
            self._note_vote()

    def _note_vote(self) -> None:
        voted, self._voted = self._voted, self._votes()
        if voted != self._voted:
            self._lost_vote_at = self._replica.acceptor.mark if voted else 0

    def may_leave(self) -> bool:
        """Return whether this member may exit because it was removed from the cluster while it took part.

        A member that is started after its removal keeps running, so that it can be added again.
        """
        self._note_vote()  # the removal may have arrived in a snapshot
        replica = self._replica
        if replica.state.configuration is None or not replica.election.leader.member or self._is_behind():
            return False
        by_old_leader = (
            self._lost_vote_at and replica.state.configuration.removed is None and not self._links.card.reader
        )
        if not (self._is_removed() or by_old_leader) or self._is_still_needed():
            return False
        event(_log, logging.WARNING, "this member was removed from the cluster and exits", number=replica.state.number)
        return True

    def _is_still_needed(self) -> bool:
        """Return whether a majority of the remaining voters may not have this member's removal on disk yet."""
        replica = self._replica
        notices = self._links.removals.notices if self._links.removals else {}
        if not self._lost_vote_at:
            return replica.election.reaches or not notices
        return replica.synced_by_majority(notices) < self._lost_vote_at

    # --- files --------------------------------------------------------------------------------------------------------

    def _stamps(self) -> list[object]:
        settings = self._settings
        paths = (settings.file, settings.certificate, settings.key, settings.roots, *(p.roots for p in settings.peers))
        return [_stamp(path) for path in paths if path is not None]

    def reload(self) -> None:
        """Reload the member's TLS certificates and its list of cluster members (the `servers` setting).

        If a file is invalid, log an error and keep the current settings.
        """
        self._loaded = self._stamps()
        old = self._settings
        try:
            new = read_settings(old.file)
            self._links.load(new)
        except (ValueError, OSError) as error:
            event(_log, logging.ERROR, "reload failed; keeping the current settings", reason=str(error))
            self._reload_failure = str(error)
            return
        self._reload_failure = ""
        self._settings = replace(old, **{name: getattr(new, name) for name in _RELOADED})
        self._ticks = 0
        self._replica.names, self._replica.readers = self._settings.founders(), self._settings.readers()
        others = [field.name for field in fields(new) if field.compare and field.name not in _RELOADED]
        event(_log, logging.INFO, "certificates and servers reloaded")
        if restart := [name for name in others if getattr(old, name) != getattr(new, name)]:
            event(_log, logging.WARNING, "settings changed that need a restart", settings=restart)


def _stamp(path: Path) -> object:
    try:
        with reading_settings():
            stat = path.stat()
    except OSError:
        return None
    return stat.st_ino, stat.st_size, stat.st_mtime_ns
