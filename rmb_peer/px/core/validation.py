"""Range checks for messages and snapshots. They reject values that no correct member produces."""

from collections.abc import Iterable

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.ballot import FINAL, Ballot
from rmb_peer.px.core.entries import Configuration, Entry, Submission
from rmb_peer.px.core.state import Snapshot
from rmb_peer.px.core.submissions import BATCH_MAX

NAME_CHARS_MAX = 512
_HOST_NAME_CHARS_MAX = 255
CLIENT_BYTES_MAX = 512
DATA_BYTES_MAX = 1 << 20
NUMBER_MAX = 1 << 63
"""Exclusive upper bound for integers in protocol messages, such as slots and sequence numbers.

It leaves headroom to increment them in a 64-bit field.
"""


def is_name(text: object) -> bool:
    """Return whether a member id, cluster id or application name is safe to store and display."""
    return type(text) is str and len(text) <= NAME_CHARS_MAX and text.isprintable()


def is_member_name(text: str) -> bool:
    """Return whether `text` could be the name in a member's certificate."""
    return 0 < len(text) <= _HOST_NAME_CHARS_MAX and text.isprintable()


def is_valid(message: msg.Message) -> bool:
    """Return whether a message from another member holds only values that a correct member could produce.

    For example, its numbers must be below `NUMBER_MAX`.
    """
    if type(message) is msg.Accept:
        return _is_ballot(message.ballot) and _are_entries(message.entries)
    if type(message) is msg.Accepted:
        return True  # only compared with open proposals
    if type(message) is msg.Submit:
        return all(map(_is_submission, message.messages))
    return _has_valid_content(message) and all(
        _is_ballot(value) if type(value) is Ballot else type(value) is not int or value < NUMBER_MAX
        for value in message
    )


def _has_valid_content(message: msg.Message) -> bool:
    match message:
        case msg.Promise(_, mark, reports) | msg.Recalled(_, _, mark, reports):
            in_window = all(mark < report.slot <= mark + AHEAD_MAX for report in reports)
            return in_window and _are_entries(report.entry for report in reports)
        case msg.Chosen(_, entries):
            return _are_entries(entries)
        case msg.Want(first):
            return first > 0
        case msg.Reconfigure(voters, remove, readmit):
            return all(map(is_name, voters)) and all(map(is_member_name, remove + readmit))
        case Snapshot():
            return (
                (not message.slot or _is_configuration(message.configuration))
                and all(is_name(era.cluster) and era.after <= message.number for era in message.eras)
                and all(receipt.seq <= receipt.last < NUMBER_MAX for receipt in message.receipts)
            )
    return True


def _is_ballot(ballot: Ballot) -> bool:
    return ballot.number < FINAL.number and is_name(ballot.member)


def _are_entries(entries: Iterable[Entry]) -> bool:
    return all(type(entry) is not Configuration or _is_configuration(entry) for entry in entries)


def _is_configuration(configuration: Configuration) -> bool:
    names = configuration.voters + configuration.invited + (configuration.removed or ())
    return bool(configuration.voters) and all(map(is_name, names))


def _is_submission(submission: Submission) -> bool:
    return (
        len(submission.client) <= CLIENT_BYTES_MAX
        and submission.last < NUMBER_MAX
        and len(submission.data) <= BATCH_MAX
        and max(map(len, submission.data)) <= DATA_BYTES_MAX
    )
