"""Construction of a message's timeline from the gateway's event journal and from durable state. No I/O.

The journal is best effort and may lack the last events of a killed gateway. The outbox, pending requests and dead
letters are durable, and take precedence when deciding whether the message was answered, has failed or is in progress.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal

from rmb_peer.durable.letters.letter import Letter
from rmb_peer.inspection.durable_messages import position_text
from rmb_peer.inspection.search import Trace
from rmb_peer.inspection.store_reader import PendingState, clock_text
from rmb_peer.protocol.cancellation import CANCELLED, REPLACED_TEXT
from rmb_peer.queues.records.journal import CODES
from rmb_peer.queues.records.journal_chunks import Event

Verdict = Literal["answered", "delivered", "failed", "under way", "unknown"]

_FAILED = {"answered-error", "expired", "unshared", "not-sent", "cancelled", "overdue", "no-worker"}
_BAD = {"refused", "not-queued", "service-failed", *_FAILED}
_GOOD = {"answered", "finished"}
_ENDINGS = {"answered", "finished", *_FAILED}


@dataclass(frozen=True, slots=True)
class TimelineStep:
    """One event in the history of a message that passed through the gateway.

    Attributes:
        at_s: Unix seconds; in the future for a deadline.
        code: a machine-readable event code.
        text: a human-readable description.
        details: further facts about the event, as JSON values.
        source: "journal" if it comes from the gateway's event log, "store" if it is derived from the queues in Redis.
        tone: "good" for a success, "bad" for a failure, otherwise "".
    """

    at_s: float
    code: str
    text: str
    details: dict[str, Any]
    source: Literal["journal", "store"]
    tone: Literal["good", "bad", ""]


@dataclass(frozen=True, slots=True)
class Timeline:
    """The history of one message in a gateway, oldest step first.

    `verdict` says whether it was answered, was handled ("delivered"), has failed, is in progress or has an
    unknown state; `summary` says so in words. `may_have_run` is set if it was cancelled, perhaps too late.
    """

    uid: str
    steps: tuple[TimelineStep, ...]
    verdict: Verdict
    summary: str
    may_have_run: bool = False

    @property
    def is_in_progress(self) -> bool:
        """Whether the message still waits or runs."""
        return self.verdict == "under way"


def timeline(trace: Trace, now_s: float) -> Timeline:
    """Build one message's history from `trace`, the events and state that the gateway has recorded for it.

    The result also says whether the message was answered, has failed or is in progress. `now_s` is Unix seconds.
    """
    events = trace.events
    pending = trace.pending
    letters = trace.letters
    holds = trace.holds
    steps = [_step(event) for event in events]
    noted = {event.code for event in events}
    for entry in trace.outbox:
        if not noted & {"taken", "resumed", "reply-taken"}:
            steps.append(TimelineStep(entry.at_s, "taken", CODES["taken"], {"ref": entry.reference}, "store", ""))
        left = "in the outbox: not yet acknowledged by a relay; resent after a restart"
        steps.append(TimelineStep(entry.at_s, "in-outbox", left, {"entry": entry.id}, "store", ""))
    steps += [
        TimelineStep(letter.at_s, "dead", f"dead letter: {letter.reason}", {"id": letter.id}, "store", "bad")
        for letter in letters
    ]
    for hold in holds:
        whose = "a service is processing it" if hold.alive else "its worker has died: it will be tried again"
        details = {"command": hold.command, "worker": hold.worker}
        steps.append(TimelineStep(now_s, "in-service", whose, details, "store", ""))
    if pending.deadline_s is not None:
        silent = list(pending.silent)
        text = f"the request to {_twins(silent)} times out at this time"
        steps.append(TimelineStep(pending.deadline_s, "deadline", text, {"twins": silent}, "store", ""))
    verdict, summary = _verdict(events, bool(trace.outbox), pending, letters)
    if trace.awaited and verdict == "unknown":
        verdict, summary = "under way", f"delivered; waiting for the service of {_twins(trace.awaited)}"
    if trace.listed:
        verdict, summary = "under way", summary if verdict == "under way" else CODES["queued"]
        details = {"command": trace.listed.command}
        steps.append(TimelineStep(now_s, "in-list", "it waits in the service's list", details, "store", ""))
    for place in trace.waiting:
        verdict = "under way"
        summary = position_text(place, trace.names)
        facts = {"destination": place.destination, "ahead": place.ahead, "sent": place.sent}
        if place.file:
            facts |= {"file_bytes": place.file.size_bytes, "file_sent_bytes": place.file.sent_bytes}
        since_s = max([place.accepted_s, *(event.at_ms / 1000 for event in events[:1])])  # `accepted_s` is rounded down
        steps.append(TimelineStep(since_s, "waiting", summary, facts, "store", ""))
        steps.append(TimelineStep(place.deadline_s, "deadline", "its `keep` ends at this time", {}, "store", ""))
    if due_s := _scheduled_s(trace, verdict, now_s):
        scheduled = f"scheduled for {clock_text(due_s)}"
        summary = f"{scheduled}; {summary}" if trace.waiting or verdict == "failed" else scheduled
        verdict = "failed" if verdict == "failed" else "under way"
        steps.append(TimelineStep(due_s, "scheduled", "it does not run before this time", {}, "store", ""))
    for retry in (one for one in trace.retries if not one.is_scheduled):
        verdict = "under way"
        if retry.is_parked:
            summary = f"it waits, at most until {clock_text(retry.due_s)}: {retry.reason}"
            continue
        summary = f"it waits until {clock_text(retry.due_s)} for attempt {retry.attempt}: {retry.reason}"
        facts = {"command": retry.command, "attempt": retry.attempt, "why": retry.reason}
        steps.append(TimelineStep(retry.due_s, "retry", "it is tried again at this time", facts, "store", ""))
    if holds and verdict in ("under way", "unknown"):
        verdict = "under way"
        summary = "a service is processing it"
    steps.sort(key=lambda step: step.at_s)
    return Timeline(trace.uid, tuple(steps), verdict, summary, bool(_cancellation_caveat(events)))


def _scheduled_s(trace: Trace, verdict: Verdict, now_s: float) -> float:
    """Return the Unix time for which a scheduled message still waits, at this site or another; otherwise 0."""
    stored = [retry.due_s for retry in trace.retries if retry.is_scheduled] + [one.due_s for one in trace.schedules]
    has_ended = verdict == "failed" or any(event.code in _ENDINGS or "cancel" in event.code for event in trace.events)
    noted = [] if has_ended else [event.fields.get("not_before") for event in trace.events]  # for the list of messages
    return max(trace.not_before_s, *stored, *(due_s for due_s in noted if type(due_s) is int and due_s > now_s), 0)


def as_json(message: Timeline) -> dict[str, Any]:
    """Convert one message's history in the gateway to a JSON-serialisable dict with its uid, outcome (`verdict`),
    summary and steps.
    """
    steps = [{name: getattr(step, name) for name in step.__slots__} for step in message.steps]
    return {"uid": message.uid, "verdict": message.verdict, "summary": message.summary, "steps": steps}


def _step(event: Event) -> TimelineStep:
    is_bad = event.code in _BAD or event.fields.get("err")
    tone: Literal["good", "bad", ""] = "good" if event.code in _GOOD else "bad" if is_bad else ""
    return TimelineStep(event.at_ms / 1000, event.code, _label(event), event.fields, "journal", tone)


def _label(event: Event) -> str:
    if event.fields.get("not_before"):
        return "stored at the receiver until its scheduled time"
    if event.code == "not-sent" and event.fields.get("code") == CANCELLED:
        return "withdrawn"
    return (
        "rejected here" if event.code == "refused" and "source" in event.fields else CODES.get(event.code, event.code)
    )


def failures_in(events: Sequence[Event]) -> list[Event]:
    """Return the events with which a message has failed for a site."""
    finished = {_site_of(event) for event in events if event.code == "finished"}  # also after a timeout here
    return [
        event for event in _without_late_copies(events) if event.code in _FAILED and _site_of(event) not in finished
    ]


def _verdict(
    events: Sequence[Event], in_outbox: bool, pending: PendingState, letters: Sequence[Letter]
) -> tuple[Verdict, str]:
    endings = [event for event in _without_late_copies(events) if event.code in _ENDINGS]
    failures = failures_in(events)
    asked = any(event.code in ("taken", "resumed") and "dst" in event.fields for event in events)
    if pending.deadline_s is not None:
        return "under way", f"waiting for {_twins(list(pending.silent))}"
    if failures or (letters and not endings):
        return "failed", _why(failures[-1]) + _cancellation_caveat(events) if failures else letters[-1].reason
    if delivered := [event for event in events if event.code == "delivered"]:
        return _durable_verdict(delivered, endings)
    if endings:
        return "answered", "all destinations have responded"
    if any(event.code == "refused" for event in events):
        return "failed", _why([event for event in events if event.code == "refused"][-1])
    if in_outbox:
        return "under way", "dequeued, but not yet acknowledged by a relay"
    if not events:
        return "unknown", "nothing is known of it"
    replied = [event for event in events if event.code == "reply-taken"]
    if replied and (code := str(replied[-1].fields.get("err") or "")):
        text = replied[-1].fields.get("text")
        return "failed", f"it ended here with error {code}{f': {text}' if text else ''}"
    if replied:
        return "answered", "a service here answered it"
    if any(event.fields.get("outcome") == "removed" for event in events):
        return "failed", CODES["cancelled"] + _cancellation_caveat(events)
    if asked:
        return "unknown", "it has ended, and the journal does not say how"
    return "under way", CODES.get(events[-1].code, events[-1].code)


def _site_of(event: Event) -> str:
    return str(event.fields.get("twin") or event.fields.get("source") or "")


def _cancellation_caveat(events: Sequence[Event]) -> str:
    """Return a warning if a site may have a cancelled message, and has not confirmed its removal; otherwise ""."""
    outcomes = {
        (site, event.fields.get("outcome") == "removed" or event.fields.get("text") == REPLACED_TEXT)
        for event in events
        if event.code in ("cancelled", "cancel-result") and (site := _site_of(event))
    }
    is_removed = all((site, True) in outcomes for site, _ in outcomes)
    return "" if is_removed else "; it may have run, or may still run: check before you send it again"


def _durable_verdict(delivered: Sequence[Event], endings: Sequence[Event]) -> tuple[Verdict, str]:
    """Return the outcome of a durable message that has reached its destinations, and has not failed there."""
    ended = {str(event.fields.get("source")) for event in endings}
    open_ones = [event.fields for event in delivered if str(event.fields.get("twin")) not in ended]
    if awaited := [fields["twin"] for fields in open_ones if fields.get("awaited") or not fields.get("duplicate")]:
        return "under way", f"delivered; waiting for the service of {_twins(awaited)}"
    if not endings:
        return "delivered", "an earlier message had the same key, so this one was dropped as a duplicate"
    if endings[-1].code == "finished":
        return "delivered", "a service has finished it"
    return "answered", "all destinations have responded"


def _without_late_copies(events: Sequence[Event]) -> list[Event]:
    """Return a message's logged events without the "not-sent" failures for twins that had already responded.

    Those concern only a retransmitted copy of the request, so the caller saw no error.
    """
    answered: set[str] = set()
    kept = []
    for event in events:
        if event.code == "answered":
            answered.add(str(event.fields.get("source")).partition(":")[0])
        if event.code != "not-sent" or str(event.fields.get("twin")) not in answered:
            kept.append(event)
    return kept


def _why(event: Event) -> str:
    why = event.fields.get("why") or event.fields.get("text")
    twin = event.fields.get("twin") or event.fields.get("source")
    whom = f" (twin {twin})" if twin else ""
    return f"{_label(event)}{whom}: {why}" if why else f"{_label(event)}{whom}"


def _twins(twins: list[int]) -> str:
    if not twins:
        return "an unknown twin"
    shown = ", ".join(map(str, twins[:10])) + (f" and {len(twins) - 10} more" if len(twins) > 10 else "")
    return f"twin{'s' if len(twins) > 1 else ''} {shown}"
