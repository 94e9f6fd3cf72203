"""Enforcement of the log's list of removed members, and what a member knows about its own removal."""

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.admission import Admission
from rmb_peer.px.core.entries import name_of
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.state import Snapshot


class Removals:
    """The rules for connections and messages between this member and removed members.

    Attributes:
        notices: the synced commit index of each member that rejects this member as removed, by name.
    """

    def __init__(self, replica: Replica, admission: Admission) -> None:
        self.notices: dict[str, int] = {}
        self._replica = replica
        self._admission = admission

    def rejects_as_of(self, name: str) -> int:
        """Return this member's synced commit index, at least 1, if `name` must not be connected, and otherwise 0.

        The removed member exits when a majority has its removal, so an index that is only in memory must not count.
        """
        return max(1, self._replica.synced_mark) if self._is_removed(name) and not self._may_be_replaying() else 0

    def covers(self, cluster: str) -> bool:
        """Return whether the removals apply to a member of `cluster`: none, this one, or one before a recovery."""
        return not cluster or any(era.cluster == cluster for era in self._replica.state.eras)

    def may_send(self, member: str, message: msg.Message) -> bool:
        """Return whether `message` may go to `member`. A removed member gets nothing from the log."""
        return not self._is_removed(member) or type(message) in (msg.Beat, msg.Want)

    def may_receive(self, member: str, message: msg.Message) -> bool:
        """Return whether to process `message` from `member`, which may have forwarded it for a removed member."""
        if self._is_removed(member):
            return self._may_be_replaying() and type(message) in (msg.Beaten, msg.Chosen, Snapshot)
        if type(message) is msg.Submit and message.passed_on:
            return not any(self._is_removed(submission.origin) for submission in message.messages)
        return True

    def includes_me(self) -> bool:
        """Return whether this member is removed, according to its own log or to a trusted member with a longer one."""
        replica = self._replica
        voters = {name_of(voter): voter for voter in replica.voters()}
        return self._is_removed(replica.me) or any(
            mark > replica.acceptor.mark and self._admission.trusts(voters.get(name, name))
            for name, mark in self.notices.items()
        )

    def _is_removed(self, member: str) -> bool:
        removed = self._replica.state.removed()
        return bool(removed) and name_of(member) in removed

    def _may_be_replaying(self) -> bool:
        """Return whether this member has neither a vote nor a majority, like a new member that replays old entries.

        Its only source may be a member that those entries remove, and later entries add again.
        """
        return not self._replica.election.reaches and self._replica.me not in self._replica.voters()
