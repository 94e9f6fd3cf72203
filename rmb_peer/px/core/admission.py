"""Admission control for messages from other members. Only voters may influence consensus."""

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.entries import Configuration, name_of
from rmb_peer.px.core.events import Rejected
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.validation import is_valid

ISOLATED_BEATS = 30
"""Number of consecutive heartbeat intervals that a voter waits for contact with a majority.

After that it assumes that its list of voters is outdated, and also trusts members that are not on the list. Read-only
members remain untrusted.
"""

NOT_A_VOTER = "only voters may send it"

_FROM_ANY_MEMBER = (msg.Beat, msg.Want, msg.AskMark, msg.Accepted, msg.Confirmed)
"""Message types that members without a vote may send too: heartbeats, requests for missed entries or for the commit
index, and acknowledgements to the leader.

Their acknowledgements are harmless, because only those of voters count towards a quorum.
"""


class Admission:
    """Filter that validates each message from another member, and checks that the sender is allowed to send it.

    Most messages are accepted only from voters. However, the local list of voters is outdated after a missed membership
    change. While this member cannot reach a majority of that list, it therefore trusts all members except the read-only
    ones.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._isolated_beats = 0

    def beat(self) -> None:
        """Update the count of consecutive heartbeat intervals in which this member has not reached a majority.

        `trusts` uses the count to decide whether the local list of voters may be outdated.
        """
        self._isolated_beats = 0 if self._replica.election.reaches else self._isolated_beats + 1

    def trusts(self, member: str) -> bool:
        """Return whether to accept `member` as leader, and as a source of committed entries and snapshots.

        Current and proposed voters are always accepted. Other members that are not read-only are accepted only while
        the local list of voters is missing or may be outdated.
        """
        replica = self._replica
        configuration = self._replica.state.configuration
        if configuration is not None and member in configuration.voters:
            return True
        proposed = (report.entry for report in replica.acceptor.open())
        if any(type(entry) is Configuration and member in entry.voters for entry in proposed):
            return True
        if name_of(member) in replica.readers:
            return False
        if configuration is None:
            return True
        return self._isolated_beats > (ISOLATED_BEATS if replica.me in configuration.voters else 0)

    def screen(self, sender: str, message: msg.Message) -> msg.Message | Rejected:
        """Check that a protocol message from the member `sender` is valid, and that this sender may send it.

        Return the message to process, or `Rejected` with the reason. In a heartbeat response from an untrusted member,
        the round number and commit index are capped at our own.
        """
        kind = type(message).__name__
        if not is_valid(message):
            return Rejected(sender, kind, "a value is out of range")
        if type(message) is msg.Submit:
            is_own = all(submission.origin == sender for submission in message.messages)
            if is_own or (message.passed_on and self.trusts(sender)):
                return message
            return Rejected(sender, kind, "it names another member as its origin")
        if type(message) in _FROM_ANY_MEMBER or self.trusts(sender):
            return message
        if type(message) is msg.Beaten:  # a higher commit index would make this member think that it is behind
            replica = self._replica
            return message._replace(
                round=min(message.round, replica.election.round), mark=min(message.mark, replica.acceptor.mark)
            )
        if type(message) is msg.Reconfigure and name_of(sender) not in self._replica.readers:
            return message  # `px members` may be run at a member that has no vote yet
        return Rejected(sender, kind, NOT_A_VOTER)
