"""Every message comes back as it was."""

import pytest

from rmb_peer.px.codec import Malformed, VotersOnly, decode_message, encode_message
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.ballot import FINAL, Ballot
from rmb_peer.px.core.clients import Receipt
from rmb_peer.px.core.entries import Batch, Configuration, Nothing, Submission
from rmb_peer.px.core.state import Era, Snapshot

BALLOT = Ballot(7, "alpha#1")
SUBMISSION = Submission(b"c" * 16, 9, (b"\x00\xff text", b""), "beta#2")
ENTRIES = (Batch((SUBMISSION, SUBMISSION), 5), Configuration(("a", "b"), ("c",), True), Nothing())

MESSAGES = [
    msg.Prepare(BALLOT),
    msg.Promise(BALLOT, 3, tuple(msg.Report(slot, FINAL, entry) for slot, entry in enumerate(ENTRIES, 4))),
    msg.Refuse(BALLOT),
    msg.Accept(BALLOT, 4, ENTRIES, 3),
    msg.Accepted(BALLOT, 4, 6),
    msg.Decided(BALLOT, 6),
    msg.Want(2),
    msg.Chosen(2, ENTRIES),
    Snapshot(9, ENTRIES[1], (Era("ab", 0),), 100, b"d" * 16, 5, (Receipt(b"c", 1, 2, 99),), b"state"),
    msg.Beat(0),
    msg.Beaten(0, BALLOT, True, 6, 100, b"d" * 16),
    msg.Beaten(0, BALLOT, True, 6, 100, b"d" * 16, 5, BALLOT, 7, True),
    msg.Recalled(9, BALLOT, 3, (msg.Report(4, BALLOT, ENTRIES[0]),)),
    msg.Submit((SUBMISSION,), True),
    msg.Expected(b"c", 3),
    msg.AskMark(1),
    msg.MarkIs(1, 6),
    msg.Confirm(BALLOT, 2),
    msg.Confirmed(BALLOT, 2),
    msg.TakeOver(),
    msg.Reconfigure(("a#1", "b#2")),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_every_message_comes_back(message) -> None:
    """Types included."""
    cluster, again = decode_message(encode_message(message, "ab"))
    assert (cluster, repr(again)) == ("ab", repr(message))


def test_long_lists_come_back_and_only_voters_may_send_a_snapshot() -> None:
    """They are decoded item by item."""
    submit = msg.Submit((SUBMISSION, Submission(b"d", 1, (bytes(300_000),), "a#1")), True)
    snapshot = MESSAGES[8]._replace(application=bytes(300_000))
    for message in (submit, snapshot):
        cluster, again = decode_message(memoryview(encode_message(message, "ab")))
        assert (cluster, type(again), again) == ("ab", type(message), message)
    assert decode_message(encode_message(submit), trusted=False)[1] == submit
    with pytest.raises(VotersOnly):
        decode_message(encode_message(snapshot), trusted=False)


def test_the_bytes_of_a_proposal() -> None:
    """Members of different versions read each other."""
    proposal = msg.Accept(Ballot(7, "a"), 4, (Batch((Submission(b"c", 9, (b"hi",), "b"),), 5), Nothing()), 3)
    assert (
        encode_message(proposal).hex() == "22230a05080712016110041a120a100a0c0a016310091a02686922016210051a021a002003"
    )


def test_every_kind_is_tried() -> None:
    """A new message needs an example here."""
    assert {type(message) for message in MESSAGES} == set(msg.Message.__args__)


@pytest.mark.parametrize("data", [b"", b"\xff\xff", encode_message(MESSAGES[1])[:-1]])
def test_noise_is_refused(data: bytes) -> None:
    """With one kind of error."""
    with pytest.raises(Malformed):
        decode_message(data)
