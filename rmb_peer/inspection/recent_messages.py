"""The newest requests that a gateway has sent or received, with their outcomes, read from its event journal."""

from collections import Counter
from dataclasses import dataclass
from typing import Literal

from rmb_peer.inspection.search import Trace, in_order
from rmb_peer.inspection.site_copies import by_site
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.inspection.timeline import Verdict, timeline
from rmb_peer.inspection.wanted import Match, plain_key
from rmb_peer.protocol.groups import is_marked_group
from rmb_peer.protocol.site_names import names_a_site
from rmb_peer.queues.keys import COMMAND_PREFIX
from rmb_peer.queues.records.journal_chunks import Event

COUNT_DEFAULT = 20

CHUNKS_MAX = 200
"""Maximum number of batches of journal events that are read to list recent messages."""

_STATES = {"delivered": "handled", "under way": "in progress"}


@dataclass(frozen=True, slots=True)
class RecentMessage:
    """A request that passed through the gateway. Its strings are untrusted text.

    Attributes:
        uid: the message's id.
        at_s: Unix time at which the gateway took or received it.
        direction: "out" if a local program sent it, "in" if another site did.
        twins: the first destinations of an outgoing request, or the sender of an incoming one.
        peers: for each of `twins`, its site name, or else its id as text. If the destination is a name that the
            gateway has not resolved, or a group, `twins` is empty and this holds that name.
        command: the command; empty if the request was rejected before that was recorded.
        verdict, summary: its outcome, as in `Timeline`.
        key: its idempotency key as its program wrote it; empty for none.
    """

    uid: str
    at_s: float
    direction: Literal["out", "in"]
    twins: tuple[int, ...]
    peers: tuple[str, ...]
    command: str
    verdict: Verdict
    summary: str
    key: str = ""


def recent_messages(store: StoreReader, count: int = COUNT_DEFAULT) -> list[RecentMessage]:
    """Return up to `count` requests, newest first. Only the end of the journal is read.

    Incoming requests that were not for a service's list are left out, such as probes and other built-in commands.

    Raises:
        RedisError: Redis is unavailable.
    """
    events: dict[str, list[Event]] = {}
    begun: dict[str, None] = {}
    for event in store.newest_events(CHUNKS_MAX):
        if len(begun) >= count and _is_beginning(event) and event.uid not in begun:
            break
        events.setdefault(event.uid, []).append(event)
        if event.uid and _is_beginning(event) and (event.code != "received" or _lists(events[event.uid])):
            begun[event.uid] = None
    names = store.site_names()
    now_s = store.now_s()
    traces = (
        Trace(uid, store.pending(uid), in_order(events[uid]), waiting=store.waiting(uid), names=names) for uid in begun
    )
    found = [_message(trace, names, now_s) for trace in traces]
    return sorted(found, key=lambda message: message.at_s, reverse=True)


def _is_beginning(event: Event) -> bool:
    if event.code == "received":
        return event.fields.get("kind") == "request"
    # A durable message arrives in a batch, so "queued" is its first event.
    return event.code in ("refused", "queued") or "cmd" in event.fields


def _lists(events: list[Event]) -> list[str]:
    return [str(event.fields.get("list")) for event in events if event.code in ("queued", "not-queued")]


def _message(trace: Trace, names: dict[int, str], now_s: float) -> RecentMessage:
    first = next(filter(_is_beginning, trace.events))
    incoming = first.code == "received" or "source" in first.fields
    if incoming:
        command = next(iter(_lists(trace.events)), "").removeprefix(COMMAND_PREFIX)
        command = command or next((str(one.fields["command"]) for one in trace.events if "command" in one.fields), "")
        addresses = [str(first.fields.get("source")).partition(":")[0]]
    else:
        command = str(first.fields.get("cmd", ""))
        destinations = first.fields.get("dst")
        addresses = list(map(str, destinations)) if isinstance(destinations, list) else []
    ids = {name: twin for twin, name in names.items()}
    twins = tuple(ids.get(one) or int(one) for one in addresses if one in ids or one.isdecimal())
    unresolved = tuple(one for one in addresses if names_a_site(one) or is_marked_group(one))
    peers = tuple(names.get(twin, str(twin)) for twin in twins) or unresolved
    outcome = timeline(trace, now_s)
    summary = outcome.summary
    if not incoming and any(event.code == "accepted" for event in trace.events):
        summary = _counted_sites(trace, now_s) or summary
    direction: Literal["out", "in"] = "in" if incoming else "out"
    key = next((plain_key(str(one.fields["key"])) for one in trace.events if "key" in one.fields), "")
    return RecentMessage(trace.uid, first.at_ms / 1000, direction, twins, peers, command, outcome.verdict, summary, key)


def _counted_sites(trace: Trace, now_s: float) -> str:
    """Say how many sites of a durable message are in each state; return "" if it has only one."""
    verdicts = Counter(timeline(copy, now_s).verdict for _, copy in by_site(Match(trace.uid, True), trace))
    counts = ", ".join(f"{count} {_STATES.get(verdict, verdict)}" for verdict, count in sorted(verdicts.items()))
    return f"{verdicts.total()} sites: {counts}" if verdicts.total() > 1 else ""
