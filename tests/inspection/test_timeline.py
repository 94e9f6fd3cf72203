"""From journal and durable state to a story and a verdict."""

from collections.abc import Sequence

import pytest

from rmb_peer.durable.letters.letter import Letter
from rmb_peer.inspection.search import Trace
from rmb_peer.inspection.store_reader import LeasedRequest, OutboxEntry, PendingState
from rmb_peer.inspection.timeline import Timeline, timeline
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.records.journal_chunks import Event

NOBODY = PendingState(None, None, ())
TAKEN = Event(1000, "u", "taken", {"ref": "r", "dst": [7]})
OUTBOX = OutboxEntry("1000-0", 1.0, "request", "u", "r", 10)
WAITING = PendingState(PendingRequest("u", "r", "ret", 60, (7,)), 62.0, (7,))
LETTER = Letter("2000-0", 2.0, "request", "not JSON", b"x", "u", "")


def events(*codes: str) -> list[Event]:
    return [Event(1000 + number, "u", code, {}) for number, code in enumerate(codes)]


def story(
    notes: list[Event],
    *,
    outbox: bool = False,
    pending: PendingState = NOBODY,
    letter: bool = False,
    holds: Sequence[LeasedRequest] = (),
) -> Timeline:
    trace = Trace("u", pending, notes, [OUTBOX] if outbox else [], [LETTER] if letter else [], list(holds))
    return timeline(trace, 90.0)


@pytest.mark.parametrize(
    ("made", "verdict"),
    [
        (story([TAKEN, *events("sealed", "answered")]), "answered"),
        (story([TAKEN, *events("answered")], pending=WAITING), "under way"),
        (story([TAKEN, *events("answered", "expired")]), "failed"),
        (story([TAKEN, *events("answered-error")]), "failed"),
        (story([TAKEN, *events("not-sent")]), "failed"),
        (story(events("refused"), letter=True), "failed"),
        (story([], letter=True), "failed"),
        (story([], outbox=True), "under way"),
        (story([], pending=WAITING), "under way"),
        (story([TAKEN]), "unknown"),
        (story([]), "unknown"),
        (story(events("received", "queued")), "under way"),
        (story(events("received", "queued", "reply-taken", "sealed")), "answered"),
    ],
)
def test_verdicts(made: Timeline, verdict: str) -> None:
    """What is durable decides over what was noted; a partial failure is one."""
    assert made.verdict == verdict
    assert made.summary


def noted(code, /, **fields):
    return Event(2000, "u", code, fields)


CANCELLED = noted("cancelled", source="7", code=499, text="cancelled")
WITHDRAWN = noted("not-sent", twin=7, code=499, why="cancelled")
REMOVED = noted("cancel-result", twin=7, outcome="removed")
UNCONFIRMED = noted("cancel-result", twin=7, outcome="unconfirmed")


@pytest.mark.parametrize(
    ("notes", "may_have_run"),
    [
        ([CANCELLED], True),
        ([CANCELLED, noted("cancel-result", twin=7, outcome="not-found"), noted("late", source=7)], True),
        ([CANCELLED, noted("cancel-result", twin=7, outcome="stopped")], True),
        ([noted("delivered", twin=7, duplicate=True), CANCELLED], True),
        ([CANCELLED, REMOVED], False),
        ([CANCELLED, UNCONFIRMED, REMOVED], False),
        ([noted("cancelled", twin=7), noted("cancelled", twin=8), REMOVED], True),
        ([noted("cancelled", twin=0)], False),
        ([WITHDRAWN], False),
        ([WITHDRAWN, UNCONFIRMED], True),
        ([noted("cancelled", source="7:web", outcome="removed")], False),
        ([noted("cancelled", source="7:web", outcome="stopped")], True),
    ],
)
def test_a_cancelled_message_may_have_run_unless_it_was_removed(notes, may_have_run):
    made = story([TAKEN, *notes])
    assert (made.verdict, "it may have run" in made.summary) == ("failed", may_have_run)


def test_a_removal_ends_a_message_whose_earlier_events_are_gone():
    made = story([UNCONFIRMED, REMOVED, noted("late", source=7)])
    assert (made.verdict, made.summary) == ("failed", "cancelled by its caller")


def test_a_crash_without_journal_still_has_a_story() -> None:
    """Taken, in the outbox, and when silence becomes an error, in the order of time."""
    made = story([], outbox=True, pending=WAITING)
    assert [(step.code, step.source) for step in made.steps] == [
        ("taken", "store"),
        ("in-outbox", "store"),
        ("deadline", "store"),
    ]
    assert "twin 7" in made.steps[-1].text
    assert made.summary == "waiting for twin 7"


def test_what_the_journal_knows_is_not_said_twice() -> None:
    """An outbox entry adds where it is, not that it was taken."""
    made = story([TAKEN], outbox=True)
    assert [step.code for step in made.steps] == ["taken", "in-outbox"]


def test_an_unknown_code_is_shown_as_it_is() -> None:
    """A newer gateway wrote it."""
    made = story(events("from-the-future"))
    assert (made.steps[0].text, made.steps[0].tone) == ("from-the-future", "")
    assert made.verdict == "under way"


def test_who_has_it_in_hand() -> None:
    """A lease is the present: its worker is named, and the message is under way until it is answered."""
    made = story(events("received", "queued"), holds=[LeasedRequest("work", "w1", True, 3.0)])
    assert (made.steps[-1].code, made.steps[-1].details["worker"]) == ("in-service", "w1")
    assert (made.verdict, made.summary) == ("under way", "a service is processing it")
    gone = story(events("received", "queued"), holds=[LeasedRequest("work", "w1", False, 3.0)])
    assert "tried again" in gone.steps[-1].text
    assert story(events("reply-taken"), holds=[LeasedRequest("work", "w1", True, 3.0)]).verdict == "answered"


def test_a_copy_that_could_not_be_sent_does_not_undo_an_answer() -> None:
    """A repeat may expire or be refused after the first copy was answered; then its sender heard the answer alone."""
    answered = Event(2000, "u", "answered", {"source": "7:s"})
    not_sent = Event(3000, "u", "not-sent", {"twin": 7, "why": "it expired"})
    assert story([TAKEN, answered, not_sent]).verdict == "answered"
    assert story([TAKEN, not_sent]).verdict == "failed"
    other = Event(3000, "u", "not-sent", {"twin": 8, "why": "it expired"})
    assert story([TAKEN, answered, other]).verdict == "failed"


@pytest.mark.parametrize("code", [3, 500, 404, 499])
def test_the_called_site_shows_its_services_error(code):
    (event,) = events("reply-taken")
    event.fields["err"] = code
    found = story([event])
    assert (found.verdict, found.summary) == ("failed", f"it ended here with error {code}")


@pytest.mark.parametrize(("twin", "has_failed"), [("7", False), ("8", True)])
def test_a_late_success_outweighs_the_timeout_of_its_site(twin, has_failed):
    timeout = noted("answered-error", source="7", code=504, text="no outcome")
    made = story([TAKEN, noted("delivered", twin=7), timeout, noted("finished", source=twin)])
    assert (made.verdict == "failed") == has_failed
